"""A command that asks for a period fails if the nodes no longer keep it."""

import pytest

BEGINS_MS = 1_700_000_000_000
FORMED = {"kind": "member", "what": "domain", "domain": "1.a", "number": 3, "time_ms": BEGINS_MS + 10}
WITH_A_START = ["locks history backup", "locks history -o jsonl", "locks stats", "events"]


def keep(fake_admin, *, own=(), copied=()):
    for path in ("", "/grants", "/usage", "/gave-up"):
        fake_admin.on("GET", f"/v1/history{path}", {"since_ms": BEGINS_MS})
    fake_admin.on("GET", "/v1/events", {"events": []})
    fake_admin.on(
        "GET",
        "/v1/history/events",
        lambda request: {"events": copied if request.query.get("copied") else own, "since_ms": BEGINS_MS},
    )


@pytest.mark.parametrize(
    ("command", "option"),
    [
        *((each, "--since") for each in WITH_A_START),
        ("locks history -o jsonl", "--until"),
        ("locks stats", "--until"),
    ],
)
def test_period_before_the_history_fails_and_each_hint_works(fake_admin, run_cli, command, option):
    keep(fake_admin)
    words = [*command.split(), option]
    code, _, err = run_cli(*words, str(BEGINS_MS - 1_000))
    assert (code, "2023-11-14 22:13:20 UTC" in err) == (9, True)
    assert run_cli(*words, str(BEGINS_MS - 1_000), "--allow-gaps")[0] == 0
    assert run_cli(*words, str(BEGINS_MS + 1_000))[0] == 0


@pytest.mark.parametrize("command", WITH_A_START)
@pytest.mark.parametrize("events", [{"own": [FORMED]}, {"copied": [FORMED | {"node": "node-2"}]}])
def test_time_before_the_cluster_is_complete_also_after_replacements(fake_admin, run_cli, command, events):
    keep(fake_admin, **events)
    assert run_cli(*command.split(), "--since", str(BEGINS_MS - 1_000))[0] == 0


def test_event_that_every_node_has_copied_appears_once_under_its_reporter(fake_admin, run_cli):
    keep(fake_admin, copied=[FORMED | {"node": "node-5"}])
    _, out, _ = run_cli("events", "--json")
    assert (len(out.splitlines()), '"node-5"' in out) == (1, True)


@pytest.mark.parametrize("copying", ["node-1", "node-3"])
def test_node_that_is_still_copying_leaves_no_gap_in_the_merged_answer(fake_admin, run_cli, copying):
    keep(fake_admin, own=[FORMED])
    gap = {"from_ms": BEGINS_MS, "to_ms": BEGINS_MS + 9_000, "why": "not_recorded"}
    fake_admin.on("GET", "/v1/history/grants", {"since_ms": BEGINS_MS, "gaps": [gap]}, copying)
    code, _, err = run_cli("locks", "history", "-o", "jsonl")
    assert (code, "warning" in err) == (0, False)


def test_pieces_of_one_outage_count_as_one_gap(fake_admin, run_cli):
    keep(fake_admin)
    pieces = [(5_000, 5_000), (5_004, 9_000)]
    gaps = [{"from_ms": BEGINS_MS + a, "to_ms": BEGINS_MS + b, "why": "not_recorded"} for a, b in pieces]
    fake_admin.on("GET", "/v1/history/grants", {"since_ms": BEGINS_MS, "gaps": gaps})
    code, _, err = run_cli("locks", "history", "-o", "jsonl")
    assert (code, "has 1 gap" in err) == (9, True)
