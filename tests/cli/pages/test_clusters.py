"""What the commands show for a healthy, a degraded and a lost cluster, on a terminal and in a pipe."""

import json
import re
from pathlib import Path
from unittest.mock import Mock

import pytest
from rich.cells import cell_len

from tests.support.fake_admin import error, lock
from tests.support.golden import assert_golden
from tests.support.statuses import outsider, voter
from tests.support.terminal import on_terminal
from ticketing.cli import watch

GOLDEN = Path(__file__).with_name("golden")
NAMED = {"process": {"cluster_name": "production", "client_connections_max": 60_000}}
LOCKS = [
    lock("stock/42", lease_left_ms=5, note="[red]order-17[/] `x` \x1b[2J"),
    lock("공연/2026/서울/올림픽홀/좌석/가-12열-34번/예약/대기열/확정", 1883295816089601, waiting=0),
    lock("long/" + "abcdefghij" * 12, 18446744073709551615, name="checkout " + "pod-" * 12 + " 7"),
]
WAITER = {"name": "shop host-b 7", "remote": "10.0.0.9", "waited_ms": 5, "wait_left_ms": 9_995, "lease_s": 30}
COMMANDS = ["status", "status --wide", "node list", "clock"]
LISTS = ["locks list", "locks list --wide", "locks show stock/42", "clients"]


def degraded(number):
    body = voter(number, leads=1, down=[3], **NAMED)
    body["raft"]["members"][2] |= {"heard_ms": 250_000, "lag": None}
    body["clock"]["peers"][-1] = {"place": "node-3", "verdict": "unknown"}
    return body


def apart(number):
    body = voter(number, leads=1, **NAMED)
    body["clock"]["gate"] = "closed" if number == 1 else "open"
    for peer in body["clock"]["peers"]:
        if 1 in (number, int(peer["place"][-1])):
            peer |= {"verdict": "outside", "difference_ms": 900.0}
    return body


def cut_link(number):
    body = voter(number, leads=1, **NAMED)
    limit = {
        "causes": [{"code": "link", "nodes": ["node-2", "node-3"]}],
        "without": ["node-1"],
        "by_count": 1,
    }
    body["raft"] |= {"redundancy": 0, "redundancy_limit": limit}
    return body


def suffering(number):
    body = voter(number, leads=1, **NAMED)
    wrong = {"count": 14, "first_ago_ms": 41_000, "last_ago_ms": 1_000, "sources": {"10.0.0.8": 14}}
    stuck = {"key": "stock/42", "name": "importer host-c 9", "held_ms": 240_000, "timeouts": 200}
    body["process"] = body["process"] | {
        "settings": {"limits.waiters_per_key": 20 if number == 1 else 10_000}
    }
    return body | {"clients": {"wrong_tokens": wrong}, "locks": body["locks"] | {"stuck": stuck}}


def shut_out(number):
    return voter(number, leads=1, clients={"silent_ms" if number == 1 else "present_ms": 20_000}, **NAMED)


CLUSTERS = {
    "notices": ([suffering(1), suffering(2), suffering(3)], 0),
    "shut_out": ([shut_out(1), shut_out(2), shut_out(3)], 0),
    "healthy": ([voter(number, leads=1, **NAMED) for number in (1, 2, 3)], 0),
    "degraded": ([degraded(1), degraded(2), None], 0),
    "clocks_apart": ([apart(1), apart(2), apart(3)], 7),
    "cut_link": ([cut_link(1), cut_link(2), cut_link(3)], 0),
    "lost": ([voter(1, restarted=[2, 3], **NAMED), outsider(2, members=[1]), outsider(3, members=[1])], 7),
    "silent": ([None, None, None], 7),
}


@pytest.fixture
def cluster(fake_admin):
    client = {"name": "shop host-a 41", "remotes": ["10.0.0.8:40000"], "sessions": 1, "locks": 1204}
    fake_admin.on("GET", "/v1/locks", {"locks": LOCKS})
    fake_admin.on("GET", "/v1/locks/stock%2F42", {"lock": LOCKS[0], "waiters": [WAITER], "waiting": 1})
    fake_admin.on("GET", "/v1/clients", {"clients": [client, {"name": "cron host-c 9", "locks": 1}]})

    def become(name):
        statuses = CLUSTERS[name][0]
        fake_admin.statuses(*statuses)
        fake_admin.on("GET", "/v1/members", {"members": (statuses[0] or voter(1))["raft"]["members"]})

    return become


def commands_for(name):
    return ["status"] if name in ("silent", "notices", "shut_out") else COMMANDS + LISTS * (name == "healthy")


@pytest.mark.parametrize("name", CLUSTERS)
def test_a_terminal_gets_the_verdict_the_evidence_and_the_next_step(cluster, name):
    cluster(name)
    shown = {command: on_terminal(*command.split()) for command in commands_for(name)}
    lines = [line for command, page in shown.items() for line in (f"$ ticketing {command}", *page.lines, "")]
    assert_golden(GOLDEN / f"{name}.txt", lines)
    assert max(map(cell_len, lines)) <= 80
    assert shown["status"].code == CLUSTERS[name][1]


@pytest.mark.parametrize("name", CLUSTERS)
def test_a_pipe_gets_the_text_that_scripts_parse(cluster, run_cli, name):
    cluster(name)
    lines = []
    for command in commands_for(name):
        code, out, err = run_cli(*command.split())
        if "--wide" in command:
            assert (code, out, err) == run_cli(*command.split()[:-1])
        else:
            errors = [f"2> {line}" for line in err.splitlines()]
            lines += [f"$ ticketing {command}", *out.splitlines(), *errors, f"exit {code}", ""]
    assert_golden(GOLDEN / f"{name}_piped.txt", lines)


@pytest.mark.parametrize(("name", "colour"), [("healthy", "32"), ("degraded", "1;33"), ("lost", "1;31")])
def test_colour_repeats_what_the_text_says(cluster, name, colour):
    cluster(name)
    coloured, plain = on_terminal("status"), on_terminal("status", NO_COLOR="1")
    assert coloured.raw.startswith(f"\x1b[{colour}m")
    assert "\x1b" not in plain.raw
    assert plain.lines == coloured.lines


@pytest.mark.parametrize(
    "variables", [{"TERM": "dumb"}, {"LC_ALL": "C"}, {"LC_ALL": "", "LC_CTYPE": "", "LANG": "POSIX"}]
)
@pytest.mark.parametrize("command", ["status --wide", "clock --wide", "locks list"])
def test_a_simple_terminal_gets_ascii_that_fits(cluster, command, variables):
    cluster("degraded")
    shown = on_terminal(*command.split(), **variables)
    assert shown.raw.isascii()
    assert ("\x1b" in shown.raw) == ("TERM" not in variables)
    assert max(map(len, shown.lines)) <= 80


def test_json_is_the_same_on_a_terminal(cluster, run_cli):
    cluster("degraded")
    assert on_terminal("status", "--json").raw == run_cli("status", "--json")[1]


def test_status_does_not_advise_starting_a_node_that_the_others_reach(fake_admin):
    fake_admin.statuses(voter(1, leads=1), voter(2, leads=1), None)
    text = " ".join(on_terminal("status").lines)
    assert "check its address in admin.toml" in text
    assert not re.search("node (start|replace)", text)


def test_status_watch_continues_through_an_outage(cluster, monkeypatch, run_cli):
    def pause(_seconds):
        if sleep.call_count > 2:
            raise KeyboardInterrupt
        cluster(["degraded", "silent"][sleep.call_count - 1])

    cluster("healthy")
    sleep = Mock(side_effect=pause)
    monkeypatch.setattr(watch, "time", Mock(sleep=sleep, time_ns=lambda: 0))
    code, out, err = run_cli("status", "--watch")
    assert (code, re.findall(r"failures tolerated \d", out)) == (
        130,
        ["failures tolerated 1", "failures tolerated 0"],
    )
    assert "error: no node responds" in err


def test_the_prefix_may_be_an_option(cluster, fake_admin, run_cli):
    cluster("healthy")
    assert run_cli("locks", "list", "--prefix", "stock/")[0] == 0
    assert [each.query["prefix"] for each in fake_admin.requests if each.path == "/v1/locks"] == ["stock/"]
    code, _, err = run_cli("locks", "list", "a/", "--prefix", "b/")
    assert (code, "given twice" in err) == (2, True)


@pytest.mark.parametrize(
    "command", ["node transfer-leader 1", "locks revoke stock/42 1883295816089600 --reason x --yes"]
)
def test_a_change_names_its_cluster_once_and_only_on_a_terminal(cluster, fake_admin, run_cli, command):
    cluster("healthy")
    fake_admin.on("POST", "/v1/locks/stock%2F42/revoke", {"revoked": True})
    shown = on_terminal(*command.split(), columns=200)
    assert (shown.code, shown.raw.count("Cluster: ")) == (0, 1)
    assert shown.lines[0].startswith("Cluster: production")
    assert "Cluster" not in "".join(run_cli(*command.split())[1:])


def test_json_of_a_change_is_all_that_a_terminal_gets(cluster):
    cluster("healthy")
    shown = on_terminal("node", "transfer-leader", "1", "--json")
    assert (shown.code, type(json.loads(shown.raw))) == (0, dict)


def test_a_question_names_its_cluster_even_with_json(cluster):
    cluster("healthy")
    shown = on_terminal("locks", "revoke", "stock/42", "1883295816089600", "--reason", "x", "--json")
    assert shown.raw.count("Cluster: production") == 1


@pytest.fixture
def one_reading(monkeypatch):
    monkeypatch.setattr("ticketing.tui.once.RATE_WINDOW_S", 0)


@pytest.mark.usefixtures("one_reading")
@pytest.mark.parametrize("name", CLUSTERS)
def test_top_once_has_the_verdict_and_the_next_step_of_status(cluster, run_cli, name):
    cluster(name)
    top, status = on_terminal("top", "--once"), on_terminal("status")
    assert (top.code, top.lines[0]) == (status.code, status.lines[0])
    assert name == "healthy" or top.lines[-1] == status.lines[-1]
    assert name != "healthy" or "stock/42" in top.raw
    assert max(map(cell_len, top.lines)) <= 80
    assert "\x1b[2J" not in top.raw
    assert run_cli("top", "--once")[1].startswith("ticketing top  ")


@pytest.mark.usefixtures("one_reading")
@pytest.mark.parametrize(("words", "variables"), [(["--ascii"], {}), ([], {"LC_ALL": "C"})])
def test_top_once_can_draw_its_page_in_ascii(cluster, words, variables):
    cluster("healthy")
    shown = on_terminal("top", "--once", *words, **variables)
    assert shown.raw.isascii()
    assert max(map(len, shown.lines)) <= 80


def test_top_once_says_that_the_token_was_rejected(fake_admin):
    for number in (1, 2, 3):
        fake_admin.on("GET", "/v1/status", error(401, "unauthorized", "wrong token"), f"node-{number}")
    shown = on_terminal("top", "--once")
    assert shown.code == 8
    assert shown.lines[0].startswith("✗ Authentication failed")


@pytest.mark.usefixtures("one_reading")
@pytest.mark.parametrize("command", ["status --check", "node list", "top --once"])
def test_a_nearly_full_disk_is_not_called_healthy_but_passes_the_check(cluster, fake_admin, command):
    cluster("healthy")
    full = {"process": NAMED["process"] | {"history_fault": "the disk has less than 64 MiB free"}}
    fake_admin.statuses(voter(1, leads=1, **NAMED), voter(2, leads=1, **full), voter(3, leads=1, **NAMED))
    shown = on_terminal(*command.split(), columns=100)
    assert (shown.code, shown.lines[0]) == (0, "! production is serving, but needs attention.")
    assert "\n! node-2 cannot write its history (the disk has less than 64 MiB" in "\n".join(shown.lines)


def test_one_wrong_clock_needs_attention_although_the_cluster_serves(fake_admin):
    statuses = [voter(number, leads=1, **NAMED) for number in (1, 2, 3)]
    statuses[0]["clock"]["peers"][-1] |= {"verdict": "outside", "difference_ms": 900.0}
    fake_admin.statuses(*statuses)
    lines = on_terminal("status").lines
    assert lines[0].endswith("production is serving, but needs attention.")
    assert any("The clock of node-3 is too far" in line for line in lines)
