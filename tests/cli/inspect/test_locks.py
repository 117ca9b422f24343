import io
import json
import unicodedata
from typing import Any

import pytest

from tests.support.cli_in_process import RunCli
from tests.support.fake_admin import FakeAdmin, Reply, Request, error, lock

TOKEN = 1883295816089600
LIST = """\
KEY       TOKEN             HOLDER          LEFT    LEASE  WAITERS
stock/1   1883295816089600  shop host-a 41  12.3 s  30 s   2
a\\x1b[2J  1883295816089601  -               -       -      0
"""


def test_list_escapes_control_characters(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    strange = lock("a\x1b[2J", TOKEN + 1, name=None, lease_s=None, lease_left_ms=None, waiting=0)
    fake_admin.on("GET", "/v1/locks", {"locks": [lock("stock/1"), strange], "next": None})
    assert run_cli("locks", "list") == (0, LIST, "")


def test_columns_align_with_wide_and_combining_characters(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    keys = {"漢字漢字/é": " " * 3, "x\u0301/plain": " " * 6, "stock/longest": ""}
    fake_admin.on("GET", "/v1/locks", {"locks": [lock(key) for key in keys], "next": None})
    _, out, _ = run_cli("locks", "list")
    for (key, gap), line in zip(keys.items(), out.splitlines()[1:], strict=True):
        assert line.startswith(f"{key}{gap}  {TOKEN}  ")


def last_query(fake_admin: FakeAdmin) -> dict[str, str]:
    """The command does not wait for every node's status, so such a request can arrive last."""
    return [request for request in fake_admin.requests if request.path == "/v1/locks"][-1].query


def test_json_list_keeps_unknown_keys(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    fake_admin.on("GET", "/v1/locks", {"locks": [lock("stock/1", future_key=1)], "next": None})
    code, out, err = run_cli("locks", "list", "stock/", "-o", "json")
    assert (code, err, out.count("\n")) == (0, "", 1)
    assert json.loads(out) == {"locks": [lock("stock/1", future_key=1)], "more": False, "stale": False}
    assert last_query(fake_admin)["prefix"] == "stock/"


def test_empty_list_succeeds(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    fake_admin.on("GET", "/v1/locks", {"locks": [], "next": None})
    assert run_cli("locks", "list") == (0, "", "no locks found\n")


def asked(fake_admin: FakeAdmin) -> list[str]:
    return [request.place for request in fake_admin.requests if request.path != "/v1/status"]


def pages(request: Request) -> Reply:
    first = int(request.query.get("after", "key-0").removeprefix("key-")) + 1
    last = min(first + int(request.query["limit"]) - 1, 2500)
    found = [lock(f"key-{n}") for n in range(first, last + 1)]
    return {"locks": found, "next": f"key-{last}" if last < 2500 else None}


@pytest.mark.parametrize(
    ("limit", "count", "more"), [("0", 2500, False), ("1500", 1500, True), ("9", 9, True)]
)
def test_pages_are_joined_up_to_the_limit(
    fake_admin: FakeAdmin, run_cli: RunCli, limit: str, count: int, more: bool
) -> None:
    fake_admin.on("GET", "/v1/locks", pages)
    _, out, _ = run_cli("locks", "list", "--limit", limit, "-o", "json")
    result = json.loads(out)
    assert [row["key"] for row in result["locks"]] == [f"key-{n}" for n in range(1, count + 1)]
    assert result["more"] is more


def test_sort_order_is_sent_to_the_node(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    fake_admin.on("GET", "/v1/locks", {"locks": [lock("k")], "next": None})
    assert run_cli("locks", "list", "--sort", "lease", "--limit", "5")[0] == 0
    assert last_query(fake_admin) == {"order": "lease_left", "limit": "5"}


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["list", "--sort", "size"], "--sort"),
        (["list", "--sort", "age", "--limit", "0"], "--limit"),
        (["list", "--interval", "0"], "--interval"),
        (["list", "--holder", "a", "--sort", "hot"], "--holder"),
        (["history", "--note", " "], "must not be empty"),
        (["history", "--token", "x"], "whole number"),
        (["history", "--export", "xls"], "csv, jsonl"),
        (["history", "--export", "csv", "--limit", "5"], "takes no --limit"),
        (["history", "--since", "3"], "--since must be a time"),
        (["history", "--until", "2027-13-01"], "--until must be a time"),
        (["history", "--since", "1h", "--until", "2h"], "is after --until"),
        (["revoke", "--holder", " ", "--reason", "r", "--yes"], "not empty"),
        (["revoke", "k", "7", "--holder", "a", "--reason", "r"], "either"),
        (["revoke", "--holder", "a"], "--reason"),
        (["show"], "key"),
        (["show", "a b"], "space"),
        (["revoke", "k"], "KEY and TOKEN"),
        (["revoke", "k", "x", "--reason", "r"], "TOKEN"),
        (["revoke", "k", "7"], "--reason"),
    ],
)
def test_usage_errors_send_no_request(
    fake_admin: FakeAdmin, run_cli: RunCli, words: list[str], message: str
) -> None:
    code, out, err = run_cli("locks", *words)
    assert (code, out) == (2, "")
    assert message in err
    assert fake_admin.requests == []


DETAIL = """\
k is held by shop host-a 41 (token 1883295816089600), 12.3 s of its lease left
connected from: 10.0.0.9
waiters: 1
#  CLIENT   FROM      WAITED  TIMEOUT IN   LEASE
1  job b 7  10.0.0.8  1.5 s   3.5 s        30 s
"""


def detail(**more: Any) -> dict[str, Any]:
    waiter = {
        "owner": "9",
        "name": "job b 7",
        "remote": "10.0.0.8",
        "waited_ms": 1500,
        "wait_left_ms": 3500,
        "lease_s": 30,
    }
    return {
        "lock": lock("k", remotes=["10.0.0.9"]),
        "waiters": [waiter],
        "waiting": 1,
        "next": None,
    } | more


def test_show_lists_the_queue_in_order(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    fake_admin.on("GET", "/v1/locks/k", detail())
    code, out, err = run_cli("locks", "show", "k")
    assert (code, err) == (0, "")
    assert [line.split() for line in out.splitlines()] == [line.split() for line in DETAIL.splitlines()]
    code, out, _ = run_cli("locks", "show", "k", "-o", "json")
    assert (code, json.loads(out)["waiting"], json.loads(out)["key"]) == (0, 1, "k")


def test_free_key_exits_with_10(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    fake_admin.on("GET", "/v1/locks/k", {"lock": None, "waiters": [], "waiting": 0, "next": None})
    assert run_cli("locks", "show", "k") == (10, "k is free\nwaiters: 0\n", "")
    code, out, _ = run_cli("locks", "show", "k", "-o", "json")
    assert (code, json.loads(out)) == (
        10,
        {"key": "k", "lock": None, "permits": [], "waiters": [], "waiting": 0, "blocked_by": None},
    )


@pytest.mark.parametrize(("key", "path"), [("a/ü%", "/v1/locks/a%2F%C3%BC%25"), ("..", "/v1/locks/%2E%2E")])
def test_key_is_encoded_as_one_path_segment(
    fake_admin: FakeAdmin, run_cli: RunCli, key: str, path: str
) -> None:
    fake_admin.on("GET", path, detail())
    assert run_cli("locks", "show", "--key", key)[0] == 0


def redirect(fake_admin: FakeAdmin, place: str) -> Reply:
    leader = {"place": place, "client": "x:1", "admin": fake_admin.address(place)}
    return error(421, "not_leader", f"{place} leads", leader=leader)


def test_redirect_to_the_leader_is_followed(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    fake_admin.on("GET", "/v1/locks/k", detail(), "node-3")
    fake_admin.on("GET", "/v1/locks/k", redirect(fake_admin, "node-3"), "node-1")
    assert run_cli("locks", "show", "k")[0] == 0
    assert asked(fake_admin) == ["node-1", "node-3"]


def test_request_is_retried_during_an_election(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    left = [3]

    def electing(_request: Request) -> Reply:
        left[0] -= 1
        return error(503, "no_leader", "no leader is known here") if left[0] > 0 else detail()

    fake_admin.on("GET", "/v1/locks/k", electing)
    assert run_cli("locks", "show", "k")[0] == 0


def test_redirect_to_an_untrusted_address_is_not_followed(fake_admin, run_cli, monkeypatch):
    monkeypatch.setattr("ticketing.operate.api_client.client.AdminAccess.trusts", lambda *_: False)
    fake_admin.on("GET", "/v1/locks/k", redirect(fake_admin, "node-3"), "node-1")
    fake_admin.on("GET", "/v1/locks/k", detail(), "node-2")
    assert run_cli("locks", "show", "k")[0] == 0
    assert asked(fake_admin) == ["node-1", "node-2"]


def test_revoke_sends_token_reason_and_operator(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    fake_admin.on("GET", "/v1/locks/k", detail())
    fake_admin.on("POST", "/v1/locks/k/revoke", {"revoked": True})
    code, out, err = run_cli("locks", "revoke", "k", str(TOKEN), "--reason", "host died", "--yes")
    assert (code, out) == (0, "revoked\n")
    assert "k is held by shop host-a 41" in err
    assert "fencing" in err
    (command,) = fake_admin.commands()
    assert command.body == {"id": command.body["id"], "token": str(TOKEN), "reason": "host died"}
    assert "@" in command.headers["ticketing-operator"]


def test_indeterminate_revoke_is_retried_with_the_same_id(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    fake_admin.on("GET", "/v1/locks/k", detail())
    fake_admin.on("POST", "/v1/locks/k/revoke", error(503, "indeterminate", "the leader changed"), "node-1")
    fake_admin.on("POST", "/v1/locks/k/revoke", {"revoked": True}, "node-2")
    code, out, _ = run_cli("locks", "revoke", "k", str(TOKEN), "--reason", "r", "--yes", "-o", "json")
    assert (code, json.loads(out)) == (0, {"key": "k", "token": str(TOKEN), "revoked": True})
    first, second = fake_admin.commands()
    assert first.body["id"] == second.body["id"]


@pytest.mark.parametrize("when", ["before", "meanwhile"])
def test_revoking_a_released_grant_exits_with_10(fake_admin: FakeAdmin, run_cli: RunCli, when: str) -> None:
    held = detail() if when == "meanwhile" else detail(lock=lock("k", TOKEN + 5))
    fake_admin.on("GET", "/v1/locks/k", held)
    fake_admin.on("POST", "/v1/locks/k/revoke", {"revoked": False})
    code, out, err = run_cli("locks", "revoke", "k", str(TOKEN), "--reason", "r", "--yes")
    assert (code, out) == (10, "")
    assert str(TOKEN) in err
    assert len(fake_admin.commands()) == (when == "meanwhile")


def test_revoke_without_a_terminal_needs_yes(
    fake_admin: FakeAdmin, run_cli: RunCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    fake_admin.on("GET", "/v1/locks/k", detail())
    monkeypatch.setattr("sys.stdin", io.StringIO("yes\n"))
    code, _, err = run_cli("locks", "revoke", "k", str(TOKEN), "--reason", "r")
    assert code == 2
    assert "--yes" in err
    assert fake_admin.commands() == []


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


@pytest.mark.parametrize(("answer", "code", "sent"), [("yes\n", 0, 1), ("no\n", 1, 0), ("", 1, 0)])
def test_revoke_asks_on_a_terminal(
    fake_admin: FakeAdmin, run_cli: RunCli, monkeypatch: pytest.MonkeyPatch, answer: str, code: int, sent: int
) -> None:
    fake_admin.on("GET", "/v1/locks/k", detail())
    fake_admin.on("POST", "/v1/locks/k/revoke", {"revoked": True})
    monkeypatch.setattr("sys.stdin", Terminal(answer))
    assert run_cli("locks", "revoke", "k", str(TOKEN), "--reason", "r")[0] == code
    assert len(fake_admin.commands()) == sent


def test_wrong_token_exits_with_8_and_stopped_nodes_with_7(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    fake_admin.on("GET", "/v1/locks", error(401, "unauthorized", "wrong"))
    code, _, err = run_cli("locks", "list")
    assert code == 8
    assert "admin.toml" in err
    fake_admin.statuses(None, None, None)
    code, out, err = run_cli("locks", "list")
    assert (code, out) == (7, "")
    assert "connection refused" in err


def test_permanent_error_is_not_retried(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    fake_admin.on("GET", "/v1/locks", error(400, "bad_request", "invalid prefix"))
    code, _, err = run_cli("locks", "list")
    assert code == 1
    assert "invalid prefix" in err
    assert len(asked(fake_admin)) == 1


def test_nfc_and_nfd_keys_look_different(fake_admin, run_cli):
    keys = [unicodedata.normalize(form, "좌석-17") for form in ("NFC", "NFD")]
    fake_admin.on("GET", "/v1/locks", {"locks": [lock(key) for key in keys], "next": None})
    rows = run_cli("locks", "list")[1].splitlines()[1:]
    assert [row.split("  ")[0] for row in rows] == ["좌석-17", "좌석-17 (NFD)"]
    assert [row["key"] for row in json.loads(run_cli("locks", "list", "-o", "json")[1])["locks"]] == keys


@pytest.mark.parametrize(("token", "in_use", "sent"), [(8, 2, True), (9, 2, False), (9, 5_000, True)])
def test_a_permit_is_revoked_if_it_is_listed_or_may_be_on_a_later_page(
    fake_admin, run_cli, token, in_use, sent
):
    permits = [lock("k", 7 + slot, slot=slot, limit=10_000, in_use=in_use, holders=in_use) for slot in (0, 1)]
    fake_admin.on("GET", "/v1/locks/k", detail(lock=permits[0], permits=permits))
    fake_admin.on("POST", "/v1/locks/k/revoke", {"revoked": True})
    assert run_cli("locks", "revoke", "k", str(token), "--reason", "r", "--yes")[0] == (0 if sent else 10)
    assert [command.body["token"] for command in fake_admin.commands()] == [str(token)] * sent


def test_history_comes_from_the_node_that_has_run_longest(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    event = {
        "time_ms": 60_000,
        "what": "expired",
        "key": "k",
        "token": "7",
        "name": "job",
        "note": "a\x1b[2J",
    }
    fake_admin.on("GET", "/v1/history", {"events": [], "since_ms": 90_000})
    fake_admin.on("GET", "/v1/history", {"events": [event], "since_ms": 1_000}, "node-2")
    fake_admin.stop("node-3")
    code, out, _ = run_cli("locks", "history", "k")
    assert (code, out.splitlines()[1].split()) == (
        0,
        ["1970-01-01", "00:01:00", "expired", "7", "job", "-", "note:", "a\\x1b[2J"],
    )


def test_history_goes_back_in_time_for_one_key(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    fake_admin.on("GET", "/v1/history", {"events": [], "since_ms": 1_000})
    assert run_cli("locks", "history", "k", "--ago", "10m")[0] == 0
    code, _, message = run_cli("locks", "history", "--ago", "10m")
    assert (code, "--ago needs a KEY" in message) == (2, True)
    assert {request.query["ago_s"] for request in fake_admin.requests if request.query} == {"600"}


def test_history_includes_what_the_oldest_node_missed(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    def history(since_ms, *tokens):
        events = [
            {"time_ms": n * 100 + since_ms, "what": "expired", "key": "k", "token": str(n)} for n in tokens
        ]
        return {"events": events, "since_ms": since_ms}

    fake_admin.on("GET", "/v1/history", history(1, 4, 2, 1), "node-1")  # It was cut off twice.
    fake_admin.on("GET", "/v1/history", history(2, 5, 4, 3, 2), "node-2")
    fake_admin.on("GET", "/v1/history", history(3, 5), "node-3")
    for limit, expected in (("9", "54321"), ("4", "5432")):
        found = json.loads(run_cli("locks", "history", "k", "--limit", limit, "--json")[1])
        assert ("".join(event["token"] for event in found["events"]), found["since_ms"]) == (expected, 1)


def test_free_key_with_a_hidden_blocker_is_shown_as_reserved(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    fake_admin.on("GET", "/v1/locks/k", {"lock": None, "waiters": [], "waiting": 1, "next": None})
    assert run_cli("locks", "show", "k")[1].startswith("k is free, but reserved for a waiting request\n")
