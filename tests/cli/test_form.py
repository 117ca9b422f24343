from __future__ import annotations

import json

from tests.cli.conftest import RunCli
from tests.cli.fake_admin import DOMAIN, Asked, FakeAdmin, Reply, error, facts

NEW = "1983295816089600.00112233445566ff"


def waiting(number: int, **more: object) -> dict[str, object]:
    own = facts(number, leads=0, domain=None, role="waiting", raft=None, locks=None)
    own["membership"] = {"state": "", "waiting_for": ["node-3: is not connected"]}
    return own | more


def forms(fake_admin: FakeAdmin, *, serves_in_s: float) -> None:
    left = [9]

    def status(asked: Asked) -> Reply:
        left[0] -= 1
        number = int(asked.place[-1])
        if left[0] > 0:
            return waiting(number)
        return facts(number, domain=NEW, serving=False, serves_in_s=serves_in_s)

    def begin(_asked: Asked) -> Reply:
        for n in (1, 2, 3):
            fake_admin.on("GET", "/v1/status", status, f"node-{n}")
        return {"accepted": True}

    fake_admin.statuses(waiting(1), waiting(2), waiting(3))
    fake_admin.on("POST", "/v1/form", begin)


def test_the_lowest_place_is_asked_and_what_hinders_is_told_once(
    fake_admin: FakeAdmin, run_cli: RunCli
) -> None:
    forms(fake_admin, serves_in_s=249.6)
    code, out, err = run_cli("form", "--yes", "--first-token", "77")
    assert (code, out) == (0, f"formed domain {NEW}; it serves in 250 s\n")
    assert err.count("node-1: node-3: is not connected") == 1
    (command,) = fake_admin.commands()
    assert command.place == "node-1"
    assert command.body == {"first": False, "first_token": "77", "id": command.body["id"]}


def test_a_first_domain_serves_at_once_and_json_says_so(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    forms(fake_admin, serves_in_s=0)
    code, out, _ = run_cli("form", "--first", "--yes", "-o", "json")
    told = {"domain": NEW, "first_token": "1983295816089600", "serves_in_s": 0}
    assert (code, json.loads(out)) == (0, told)
    assert fake_admin.commands()[0].body["first"] is True


def test_nothing_is_formed_without_a_confirmation(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    forms(fake_admin, serves_in_s=0)
    fake_admin.statuses(waiting(1), facts(2, leads=0), waiting(3))
    code, _, err = run_cli("form")
    assert code == 2
    assert f"Domain {DOMAIN} is given up" in err
    assert "must have stopped" in err
    assert fake_admin.commands() == []


def test_nothing_is_formed_beside_a_living_domain(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    code, _, err = run_cli("form", "--yes")
    assert code == 1
    assert f"node-1 leads domain {DOMAIN}, which lives" in err
    assert fake_admin.commands() == []


def test_all_nodes_have_to_run(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    fake_admin.statuses(waiting(1), waiting(2), None)
    code, _, err = run_cli("form", "--yes")
    assert code == 7
    assert "all nodes have to run, and node-3 does not answer" in err
    fake_admin.statuses(None, None, None)
    assert run_cli("form", "--yes")[0] == 7


def test_a_node_that_refuses_is_a_failure(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    fake_admin.statuses(waiting(1), waiting(2), waiting(3))
    fake_admin.on("POST", "/v1/form", error(409, "no_forming", "a forming is under way"))
    code, _, err = run_cli("form", "--yes")
    assert code == 1
    assert "a forming is under way" in err


def test_a_first_token_out_of_range_is_refused(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    code, _, err = run_cli("form", "--first-token", str(1 << 62))
    assert code == 2
    assert "--first-token must be a whole number" in err
