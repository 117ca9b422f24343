import json

import pytest

from tests.cli.inspect.forming import NEW, forms, waiting
from tests.support.cli_in_process import RunCli
from tests.support.fake_admin import DOMAIN, FakeAdmin, error, node_status
from tests.support.terminal import on_terminal
from ticketing.protocol.reports.diagnosis import FIRST_PRECONDITION, FORM_PRECONDITION


def test_first_node_proposes_and_each_obstacle_is_printed_once(
    fake_admin: FakeAdmin, run_cli: RunCli
) -> None:
    forms(fake_admin, serves_in_s=249.6)
    code, out, err = run_cli("form", "--yes", "--first-token", "77")
    assert (code, out) == (0, f"formed domain {NEW}; it serves in 250 s, when the old leases have expired\n")
    assert err.count("node-3: is not connected") == 1
    (command,) = fake_admin.commands()
    assert command.place == "node-1"
    assert command.body == {"first": False, "first_token": "77", "id": command.body["id"]}


def test_first_flag_serves_at_once(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    forms(fake_admin, serves_in_s=0)
    code, out, _ = run_cli("form", "--first", "--yes", "-o", "json")
    expected = {"domain": NEW, "first_token": "1983295816089600", "serves_in_s": 0}
    expected["controls"] = {"pools": 0, "disabled_slots": 0, "pauses": 0, "oldest_pauses": []}
    assert (code, json.loads(out)) == (0, expected)
    assert fake_admin.commands()[0].body["first"] is True


def test_flags_are_not_lost_if_the_nodes_recover_just_before_the_request(fake_admin, run_cli):
    def form(_request):
        first = len(fake_admin.commands()) == 1
        state = {"domain": NEW, "serves_in_s": 30 * first}
        fake_admin.statuses(*(node_status(n, serving=n == 1 and not first, **state) for n in (1, 2, 3)))
        return {"accepted": True}

    fake_admin.on("POST", "/v1/form", form)
    fake_admin.statuses(waiting(1), waiting(2), waiting(3))
    assert run_cli("form", "--first", "--yes")[:2] == (0, f"formed domain {NEW}; it serves now\n")
    fake_admin.statuses(waiting(1), waiting(2), waiting(3))
    code, _, err = run_cli("form", "--first-token", str(1 << 55), "--yes")
    assert (code, "recovered by themselves" in err) == (1, True)


def test_first_token_replaces_a_domain_that_recovered_just_before_the_request(fake_admin, run_cli):
    def form(request):
        discard = request.body.get("discard", False)
        state = {"domain": f"{1 << 55}.00" if discard else NEW, "membership": {"recovered": not discard}}
        fake_admin.statuses(*(node_status(n, **state) for n in (1, 2, 3)))
        return {"accepted": True}

    fake_admin.on("POST", "/v1/form", form)
    fake_admin.statuses(waiting(1), waiting(2), waiting(3))
    code, out, _ = run_cli("form", "--first-token", str(1 << 55), "--yes")
    assert (code, out) == (0, f"formed domain {1 << 55}.00; it serves now\n")


def test_form_needs_confirmation(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    forms(fake_admin, serves_in_s=0)
    fake_admin.statuses(waiting(1), node_status(2, leads=0), waiting(3))
    code, _, err = run_cli("form")
    assert code == 2
    assert DOMAIN in err
    assert FORM_PRECONDITION in err
    assert fake_admin.commands() == []


def test_form_without_a_node_points_to_the_countdown_of_a_majority(fake_admin, run_cli):
    counting_down = {"membership": {"has_permit": False, "majority": {"recovers_in_s": 20}}}
    fake_admin.statuses(waiting(1) | counting_down, waiting(2) | counting_down, None)
    code, _, err = run_cli("form", "--yes")
    assert code == 7
    assert "in 20 s" in err
    assert "--form" not in err


def test_serving_cluster_is_not_formed_again(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    code, _, err = run_cli("form", "--yes")
    assert code == 1
    assert DOMAIN in err
    assert fake_admin.commands() == []


def test_every_node_must_run(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    fake_admin.statuses(waiting(1), waiting(2), None)
    code, _, err = run_cli("form", "--yes")
    assert code == 7
    assert "node-3" in err
    fake_admin.statuses(None, None, None)
    assert run_cli("form", "--yes")[0] == 7


def test_rejection_by_the_node_fails_the_command(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    fake_admin.statuses(waiting(1), waiting(2), waiting(3))
    fake_admin.on("POST", "/v1/form", error(409, "no_forming", "bootstrap in progress"))
    code, _, err = run_cli("form", "--yes")
    assert code == 1
    assert "bootstrap in progress" in err


def test_first_token_out_of_range_is_rejected(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    code, _, err = run_cli("form", "--first-token", str(1 << 62))
    assert code == 2
    assert "--first-token" in err


@pytest.mark.parametrize(("waits", "shown"), [((3, 16.2, 0), " 17 s"), ((3, None, 0), " 250 s")])
def test_question_shows_the_longest_wait_and_assumes_the_maximum_for_older_nodes(
    fake_admin, run_cli, waits, shown
):
    fake_admin.statuses(*(waiting(n, membership={"form_wait_s": wait}) for n, wait in enumerate(waits, 1)))
    assert shown in run_cli("form")[2]


@pytest.mark.parametrize("standalone", [False, True])
def test_only_a_confirmed_first_flag_ends_the_countdown(fake_admin, run_cli, standalone):
    def end_wait(_request):
        fake_admin.statuses(None, node_status(2, leads=2))
        return {"accepted": True}

    counting = {"leads": 2, "serving": False, "serves_in_s": 41.5, "standalone": standalone}
    fake_admin.statuses(None, node_status(2, **counting), node_status(3, **counting))
    fake_admin.on("POST", "/v1/form", end_wait)
    code, _, err = run_cli("form", "--yes")
    assert (code, "42 s" in err) == (1, True)
    code, _, err = run_cli("form", "--first")
    assert (code, FIRST_PRECONDITION in err) == (2, True)
    assert fake_admin.commands() == []
    code, out, _ = run_cli("form", "--first", "--yes", "-o", "json")
    assert (code, json.loads(out)["domain"], json.loads(out)["serves_in_s"]) == (0, DOMAIN, 0)
    assert [command.body["first"] for command in fake_admin.commands()] == [True]


def test_a_terminal_gets_live_steps(fake_admin):
    forms(fake_admin, serves_in_s=0)
    shown = on_terminal("form", "--first", "--yes", columns=200)
    assert shown.steps[1:4] == [
        "✓ Forming a new domain",
        "  node-1 is proposing a new domain.",
        "✓ The cluster serves now.",
    ]


def test_the_clusters_path_is_never_wrapped(fake_admin, tmp_path):
    forms(fake_admin, serves_in_s=0)
    shown = on_terminal("form", "--first", "--yes", columns=30)
    assert shown.steps[0] == f"Cluster: {tmp_path / 'cluster'}"


def test_a_failed_step_keeps_its_obstacle(fake_admin, monkeypatch):
    monkeypatch.setattr("ticketing.operate.membership.form.WITHIN_S", 0)
    fake_admin.statuses(waiting(1), waiting(2), waiting(3))
    fake_admin.on("POST", "/v1/form", {"accepted": True})
    shown = on_terminal("form", "--yes", columns=200)
    assert (shown.code, shown.steps[1]) == (7, "✗ Forming a new domain")
    assert shown.steps[3] == "  Waiting for node-3: is not connected."
