"""`node list`, `stop`, `can-stop`, `transfer-leader`, `restart` against scripted nodes."""

from __future__ import annotations

import json
import threading
from pathlib import Path
from typing import Any

import pytest

from tests.cli.conftest import RunCli
from tests.cli.fake_admin import Asked, FakeAdmin, Reply, error, facts


def gone(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Nobody answers any more once leave was given."""
    waited: list[str] = []
    monkeypatch.setattr(
        "ticketing.cli.commands.node.stop.wait_until_gone", lambda _access, place, *_: waited.append(place)
    )
    return waited


def test_a_node_is_asked_itself_to_leave_and_awaited(
    fake_admin: FakeAdmin, run_cli: RunCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    waited = gone(monkeypatch)
    fake_admin.on("POST", "/v1/leave", {"leave": True, "stopping": True})
    assert run_cli("node", "stop", "--node", "2", "--reason", "new kernel") == (0, "node-2 has stopped\n", "")
    (command,) = fake_admin.commands()
    assert command.place == "node-2"
    assert command.body == {"place": "node-2", "reason": "new kernel", "id": command.body["id"]}
    assert waited == ["node-2"]
    code, out, _ = run_cli("node", "stop", "--node", "node-2", "-o", "json")
    assert (code, json.loads(out)) == (0, {"stopped": ["node-2"]})


def test_a_stop_that_would_leave_less_than_a_majority_is_refused_with_the_reason(
    fake_admin: FakeAdmin, run_cli: RunCli
) -> None:
    reason = "1 of 3 voters would be left living and 2 are needed"
    fake_admin.on("POST", "/v1/leave", error(409, "no_leave", reason))
    code, out, err = run_cli("node", "stop", "--node", "2")
    assert (code, out) == (1, "")
    assert err.startswith(f"error: node-2 may not stop now: {reason}\nhint: it goes on running")


def test_all_are_stopped_by_force_after_a_confirmation(
    fake_admin: FakeAdmin, run_cli: RunCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    waited = gone(monkeypatch)
    fake_admin.on("POST", "/v1/leave", {"leave": False, "stopping": True})
    code, _, err = run_cli("node", "stop", "--all")
    assert code == 2
    assert "2 locks held now are gone" in err
    assert fake_admin.commands() == []
    fake_admin.stop("node-3")
    code, out, err = run_cli("node", "stop", "--all", "--yes")
    assert (code, out) == (0, "node-1 has stopped\nnode-2 has stopped\n")
    assert "node-3 does not answer" in err
    assert sorted(waited) == ["node-1", "node-2"]
    assert all(command.body["force"] for command in fake_admin.commands())


@pytest.mark.parametrize("form", ["text", "json"])
def test_one_that_does_not_stop_hides_not_that_the_others_have(
    fake_admin: FakeAdmin, run_cli: RunCli, monkeypatch: pytest.MonkeyPatch, form: str
) -> None:
    gone(monkeypatch)
    fake_admin.on("POST", "/v1/leave", {"leave": False, "stopping": True})
    fake_admin.on("POST", "/v1/leave", error(500, "internal", "out of sorts"), "node-2")
    code, out, err = run_cli("node", "stop", "--all", "--yes", "-o", form)
    assert code == 1
    if form == "json":
        assert json.loads(out) == {"stopped": ["node-1", "node-3"]}
    else:
        assert out == "node-1 has stopped\nnode-3 has stopped\n"
    assert "out of sorts" in err


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["stop"], "--node is missing"),
        (["stop", "--all", "--node", "1"], "exclude each other"),
        (["stop", "--node", "9"], "there is no place node-9; admin.toml has node-1, node-2, node-3"),
        (["can-stop", "--node", "x"], "there is no place x"),
        (["transfer-leader", "--to", "9"], "there is no place node-9"),
        (["restart"], "either --rolling"),
        (["restart", "--rolling", "--node", "1"], "either --rolling"),
        (["restart", "--rolling", "--wait", "0"], "--wait must be a whole number from 1"),
        (["replace"], "missing option '--node'"),
        (["replace", "--node", "9"], "there is no place node-9"),
    ],
)
def test_mistakes_are_told_before_anything_is_commanded(
    fake_admin: FakeAdmin, run_cli: RunCli, words: list[str], message: str
) -> None:
    code, out, err = run_cli("node", *words)
    assert (code, out) == (2, "")
    assert message in err
    assert fake_admin.commands() == []


CAN_STOP = """\
PLACE   MAY STOP  FAILURES LEFT THEN  WHY NOT
node-1  yes       0
node-2  no        -1                  node-3 is not heard from
node-3  yes       -
"""


def may_stop(asked: Asked) -> Reply:
    answers: dict[str, dict[str, Any]] = {
        "node-1": {"can_stop": True, "reason": None, "redundancy_after": 0},
        "node-2": {"can_stop": False, "reason": "node-3 is not heard from", "redundancy_after": -1},
        "node-3": {"can_stop": True, "reason": None, "redundancy_after": None},
    }
    return answers[asked.query["place"]]


def test_who_may_stop_is_told_and_a_no_has_a_code_of_its_own(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    fake_admin.on("GET", "/v1/can-stop", may_stop)
    assert run_cli("node", "can-stop") == (9, CAN_STOP, "")
    code, out, _ = run_cli("node", "can-stop", "--node", "1", "-o", "json")
    row = {"place": "node-1", "can_stop": True, "reason": None, "redundancy_after": 0}
    assert (code, json.loads(out)) == (0, {"nodes": [row]})


def lead_moves(fake_admin: FakeAdmin, to: int) -> Any:
    def transfer(_asked: Asked) -> Reply:
        fake_admin.statuses(*(facts(n, leads=to) for n in (1, 2, 3)))
        return {"accepted": True}

    return transfer


def test_the_lead_is_given_away_and_awaited(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    fake_admin.on("POST", "/v1/transfer", lead_moves(fake_admin, 3))
    assert run_cli("node", "transfer-leader", "--to", "3") == (0, "node-3 leads\n", "")
    assert fake_admin.commands()[0].body["to"] == "node-3"
    code, out, _ = run_cli("node", "transfer-leader", "--to", "node-3", "-o", "json")
    assert (code, json.loads(out)) == (0, {"leader": "node-3", "before": "node-3"})
    assert len(fake_admin.commands()) == 1


def test_a_lead_that_cannot_be_given_away_is_a_failure_and_none_at_all_is_unreachable(
    fake_admin: FakeAdmin, run_cli: RunCli
) -> None:
    fake_admin.on("POST", "/v1/transfer", error(409, "no_transfer", "no other voter is fit"))
    code, _, err = run_cli("node", "transfer-leader")
    assert code == 1
    assert "no other voter is fit" in err
    fake_admin.statuses(facts(1, leads=0), facts(2, leads=0), facts(3, leads=0))
    assert run_cli("node", "transfer-leader")[0] == 7


class Rolling:
    """Nodes that come back under a new id after they have stopped; node-1 leads first."""

    def __init__(self, fake_admin: FakeAdmin, monkeypatch: pytest.MonkeyPatch) -> None:
        self.fake_admin = fake_admin
        self.order: list[str] = []
        self.lead = 1
        self.ids = {1: 1, 2: 2, 3: 3}
        monkeypatch.setattr("ticketing.cli.commands.node.stop.wait_until_gone", self._gone)
        fake_admin.on("POST", "/v1/leave", {"leave": True})
        fake_admin.on("POST", "/v1/transfer", self._transfer)
        fake_admin.on("GET", "/v1/can-stop", {"can_stop": True, "reason": None})

    def _transfer(self, _asked: Asked) -> Reply:
        self.order.append("transfer")
        self.lead = 2
        self._tell()
        return {"accepted": True}

    def _gone(self, _access: object, place: str, *_: object) -> None:
        self.order.append(place)
        number = int(place[-1])
        self.ids[number] += 10
        self._tell()

    def _tell(self) -> None:
        self.fake_admin.statuses(
            *(
                facts(n, leads=self.lead, node_id=str(self.ids[n]), incarnation=str(self.ids[n]))
                for n in (1, 2, 3)
            )
        )


def test_all_nodes_are_restarted_one_after_the_other_the_leader_last(
    fake_admin: FakeAdmin, run_cli: RunCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    rolling = Rolling(fake_admin, monkeypatch)
    code, out, err = run_cli("node", "restart", "--rolling", "--supervised")
    assert (code, out) == (0, "restarted node-2, node-3, node-1\n")
    assert rolling.order == ["node-2", "node-3", "transfer", "node-1"]
    assert "node-3: back as node 13" in err
    code, out, _ = run_cli("node", "restart", "--node", "3", "-o", "json")
    assert [row["place"] for row in json.loads(out)["restarted"]] == ["node-3"]


def test_who_is_to_be_started_again_by_a_supervisor_is_told_so(
    fake_admin: FakeAdmin, run_cli: RunCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    Rolling(fake_admin, monkeypatch)
    assert run_cli("node", "restart", "--node", "3", "--supervised")[0] == 0
    (leave,) = [command.body for command in fake_admin.commands() if command.path == "/v1/leave"]
    assert leave["again"] is True

    def former(asked: Asked) -> Reply:
        """Fields that it does not know are refused."""
        return error(400, "bad_request", "unknown field: again") if "again" in asked.body else {"leave": True}

    fake_admin.on("POST", "/v1/leave", former)
    code, _, err = run_cli("node", "restart", "--node", "3", "--supervised")
    assert code == 0
    assert "node-3 is of a former version and ends with status 0" in err


def test_a_node_that_is_stopped_is_not_to_be_started_again(
    fake_admin: FakeAdmin, run_cli: RunCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    gone(monkeypatch)
    fake_admin.on("POST", "/v1/leave", {"leave": True, "stopping": True})
    assert run_cli("node", "stop", "--node", "2")[0] == 0
    assert "again" not in fake_admin.commands()[0].body


def test_nothing_is_restarted_while_something_is_wrong(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    fake_admin.stop("node-3")
    code, out, err = run_cli("node", "restart", "--rolling")
    assert (code, out) == (9, "")
    assert "nothing is restarted while something is wrong: node-3 does not answer" in err
    assert fake_admin.commands() == []


def test_a_node_that_does_not_come_back_ends_the_roll(
    fake_admin: FakeAdmin, run_cli: RunCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    rolling = Rolling(fake_admin, monkeypatch)
    monkeypatch.setattr(rolling, "_tell", lambda: None)
    code, _, err = run_cli("node", "restart", "--rolling", "--wait", "1")
    assert code == 7
    assert rolling.order == ["node-2"]
    assert "node-2 did not come back within 1 s" in err


def test_a_node_of_this_folder_is_started_again_here(
    fake_admin: FakeAdmin, run_cli: RunCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    Rolling(fake_admin, monkeypatch)
    started: list[Path] = []
    monkeypatch.setattr(
        "ticketing.cli.commands.node.restart.running_directory", lambda folder, place: folder / place
    )
    monkeypatch.setattr("ticketing.cli.commands.node.restart.start_detached", started.append)
    assert run_cli("node", "restart", "--node", "2")[0] == 0
    assert [path.name for path in started] == ["node-2"]


@pytest.mark.parametrize("then", ["nobody", "another"])
def test_the_end_of_a_process_is_seen_however_soon_another_one_answers(
    fake_admin: FakeAdmin, run_cli: RunCli, then: str
) -> None:
    def leave(_asked: Asked) -> Reply:
        if then == "another":
            fake_admin.on("GET", "/v1/status", facts(2, incarnation="999"), "node-2")
        else:
            # A server cannot end itself while it answers.
            threading.Timer(0.05, fake_admin.stop, ("node-2",)).start()
        return {"leave": True}

    fake_admin.on("POST", "/v1/leave", leave)
    assert run_cli("node", "stop", "--node", "2") == (0, "node-2 has stopped\n", "")


def test_a_process_that_does_not_end_is_a_failure(
    fake_admin: FakeAdmin, run_cli: RunCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ticketing.cli.commands.node.stop.GONE_S", 0.05)
    fake_admin.on("POST", "/v1/leave", {"leave": True})
    code, _, err = run_cli("node", "stop", "--node", "2")
    assert code == 1
    assert "node-2 was given leave and still answers" in err
