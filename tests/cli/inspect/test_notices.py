"""The applications' troubles in `status`, `top` and `doctor`, from the statuses of scripted nodes."""

import json

import pytest

from tests.support.statuses import replies, voter
from ticketing.operate.api_client.health import cluster_health

SILENT, PRESENT = {"clients": {"silent_ms": 15_000}}, {"clients": {"present_ms": 15_000}}
STUCK = {"key": "stock/42", "name": "importer a 7", "held_ms": 240_000, "waiting": 9, "timeouts": 1_200}


def cluster(first=None, second=None, third=None):
    return [voter(n, leads=1) | (more or {}) for n, more in enumerate((first, second, third), 1)]


def messages(*changes):
    return [str(finding.message) for finding in cluster_health(replies(*cluster(*changes))).findings]


def wrong(count=30, first_ago_ms=41_000, **sources):
    run = {"count": count, "first_ago_ms": first_ago_ms, "last_ago_ms": 1_000, "sources": sources}
    return {"clients": {"wrong_tokens": run}}


def stuck(**more):
    return {"locks": {"held": 2, "next_token": "9", "stuck": STUCK | more}}


def settings(values, *restart_needed):
    process = {"client_connections_max": 60_000, "settings": values, "restart_needed": restart_needed}
    return {"process": process}


def using(name, used):
    return {"limits": {name: {"used": used, "max": 20_000}}}


RAISE = ", or raise the setting (see docs/operations/runbooks.md#ticketingnearlimit)"
LOW, HIGH = settings({"limits.keys": 20}), settings({"limits.keys": 500})
NOTICES = {
    "clients at b, a failed to authenticate 60 times in 41 s, most recently 1 s ago;"
    " give them the current client token, or close the client port to them if they are not yours": (
        None,
        wrong(a=20, b=10),
        wrong(b=30),
    ),
    "1,200 calls timed out in the last minute on the key stock/42, which importer a 7 has held for 4 min;"
    " look at the holder with `ticketing locks show stock/42`": (stuck(),),
    "limits.keys differs between the nodes (20 on node-1; 500 on node-2, node-3), so its effect changes with the"
    " leader; choose one value, for example with `ticketing config set limits.keys 500`": (LOW, HIGH, HIGH),
    "limits.sessions is reached (20,000 of 20,000 on node-1, 18,000 of 20,000 on node-3), so new clients are refused;"
    f" find the client with `ticketing clients`{RAISE}": [
        using("sessions", n) for n in (20_000, 17_999, 18_000)
    ],
    "limits.waiters_per_key is nearly reached (19,999 of 20,000 on node-1), so further waiters for that key may soon"
    f" be refused; find the key and its holder with `ticketing locks list --sort queue`{RAISE}": (
        using("waiters_per_key", 19_999),
    ),
}


@pytest.mark.parametrize(
    ("message", "changes"), NOTICES.items(), ids=["tokens", "key", "settings", "full", "near"]
)
def test_a_notice_changes_neither_the_exit_code_nor_the_piped_table(fake_admin, run_cli, message, changes):
    fake_admin.statuses(*cluster())
    code, table, err = run_cli("status", "--check")
    assert (code, err) == (0, "")
    fake_admin.statuses(*cluster(*changes))
    assert run_cli("status", "--check") == (0, table, f"note: {message}\n")
    code, out, _ = run_cli("doctor", "--json")
    assert [each["verdict"] for each in json.loads(out)["findings"] if each["detail"] == message] == ["warn"]


def test_top_keeps_notices_out_of_its_tables_and_its_faults(fake_admin, run_cli, monkeypatch):
    monkeypatch.setattr("ticketing.tui.once.RATE_WINDOW_S", 0)
    fake_admin.on("GET", "/v1/locks", {"locks": [], "next": None})
    fake_admin.statuses(*cluster())
    assert "notices" not in json.loads(run_cli("top", "--json")[1])["cluster"]
    fake_admin.statuses(*cluster(stuck()))
    (message,) = messages(stuck())
    code, out, err = run_cli("top", "--once")
    assert (code, err) == (0, f"note: {message}\n")
    assert "timed out" not in out
    found = json.loads(run_cli("top", "--json")[1])["cluster"]
    assert (found["faults"], found["notices"]) == ([], [message])


def test_clients_that_reach_only_followers_fail_the_check(fake_admin, run_cli):
    fake_admin.statuses(*cluster(SILENT, None, PRESENT))
    assert run_cli("status")[0] == 0
    code, _, err = run_cli("status", "--check")
    assert code == 9
    assert err == (
        "warning: clients are connected to node-3, but none reaches the leader, node-1, so they get no locks; check"
        " that they can reach 10.0.0.1:5225 and have it in their addresses; until then, move the leadership with"
        " `ticketing node transfer-leader --to node-3`\n"
    )


QUIET = {
    "no client": (SILENT, SILENT, SILENT),
    "an older leader": (None, PRESENT, PRESENT),
    "a client reaches the leader": ({"clients": {"silent_ms": 3_000}}, PRESENT),
    "the clients have just come": (SILENT, {"clients": {"present_ms": 14_000}}),
    "the follower answered before an election": (SILENT, PRESENT | {"raft": {"term": "6"}}),
    "one mistyped token": (wrong(4, 3_000, a=4),) * 3,
    "two mistyped tokens": (wrong(2, a=2),) * 3,
    "a rolling change": (LOW, settings({"limits.keys": 500}, "limits.keys")),
    "a setting that one version lacks": (LOW, settings({})),
    "a node's own setting": (settings({"log.level": "info"}), settings({"log.level": "debug"})),
}


@pytest.mark.parametrize("changes", QUIET.values(), ids=QUIET)
def test_no_false_alarm(changes):
    findings = cluster_health(replies(*cluster(*changes))).findings
    assert {finding.code for finding in findings} <= {"restart_needed"}


def test_only_the_addresses_with_most_failures_are_named():
    (message,) = messages(wrong(a=1, b=9, c=8, d=7))
    assert message.startswith("clients at b, c, d and other addresses failed")


@pytest.mark.parametrize("key", ["--help", "a\x1b[2J", "`reboot`"])
def test_a_client_cannot_put_a_command_or_a_control_character_into_a_notice(key):
    (message,) = messages(stuck(key=key, name="run `reboot`\x1b[2J"))
    assert message.isprintable()
    assert message.split("`")[1::2] == ["ticketing locks list --sort queue"]


def test_a_key_is_quoted_for_the_shell():
    assert messages(stuck(key="a;b"))[0].endswith("`ticketing locks show 'a;b'`")
