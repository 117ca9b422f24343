"""`pool`, `locks pause` and `locks resume` against a real node."""

import json
import threading

import pytest

from ticketing import TicketBroker
from ticketing.operate.local.cluster import DevCluster

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def cluster():
    with DevCluster(1) as cluster:
        cluster.wait_for(cluster.view, "the node", within_s=60)
        yield cluster


@pytest.fixture
def run(cluster, isolated, run_cli, monkeypatch):
    monkeypatch.chdir(cluster.home)
    return lambda line: run_cli(*line.split())


@pytest.fixture
def broker(cluster):
    with TicketBroker.from_config(cluster.home, name="shop") as broker:
        yield broker


def changed(run, line):
    code, out, error = run(f"{line} --json")
    assert code == 0, error
    return json.loads(out)["changed"]


def test_each_command_says_whether_it_changed_anything(run):
    for line in (
        "pool set repeated --limit 4",
        "pool disable repeated 3 --reason fan",
        "pool enable repeated 3",
        "locks pause repeated --reason incident",
        "locks resume repeated",
        "locks pause --prefix repeated/ --reason incident",
        "locks resume --prefix repeated/",
        "pool remove repeated",
    ):
        assert [changed(run, line), changed(run, line)] == [True, False], line


def test_a_pool_takes_over_a_semaphore_and_names_its_low_callers(run, broker):
    with broker.semaphore("gpu", 2, weight=2):
        code, _, error = run("pool set gpu --limit 4")
        assert (code, "shop" in error, "states the limit 2" in error) == (0, True, True)
        assert "slot 1 is still held" in run("pool disable gpu 1 --reason fan")[2]
        _, out, error = run("pool list")
        assert [row.split() for row in out.splitlines()[1:]] == [["gpu", "4", "2", "0", "1"]]
        assert "still held: fan" in error
    assert "still held" not in run("pool list")[2]
    assert "still held" not in run("pool disable gpu 1 --reason fan")[2]
    assert run("pool remove gpu")[0] == 0


def test_wait_returns_only_when_the_holders_are_gone(run, broker):
    pause = "locks pause --prefix db/ --reason schema --wait"
    with broker.lock("dbx"), broker.lock("db/job~once"):
        ticket = broker.lock("db/main").acquire_sync()
        code, _, error = run(f"{pause} --timeout 0")
        assert (code, "db/main by shop" in error) == (3, True)
        threading.Timer(0.3, ticket.release_sync).start()
        code, out, _ = run(f"{pause} --json")
        assert (code, json.loads(out)["drained"], broker.inspect_sync("db/main").holders) == (0, True, ())
    assert run("locks resume db/main")[0] == 9
    assert run("locks resume --prefix db/")[0] == 0


@pytest.mark.parametrize("name", ["web/", "web/*", "--prefix web/*"])
def test_a_pause_warns_if_its_name_only_looks_like_a_prefix(run, name):
    code, _, error = run(f"locks pause {name} --reason incident --wait")
    assert (code, "are not paused" in error, "use --prefix web/ instead" in error) == (0, True, True)
    assert changed(run, f"locks resume {name}")
    for meant in ("--prefix web/", "web/main"):
        assert run(f"locks pause {meant} --reason incident")[2] == ""
        assert changed(run, f"locks resume {meant}")


def test_a_lock_that_names_a_pool_is_sent_to_the_pool_option(run):
    assert changed(run, "pool set cards --limit 2")
    for keys in ("cards", "cards --shared", "a cards"):
        code, _, error = run(f"run {keys} -- true")
        assert (code, "cards is a pool" in error, "--pool" in error) == (4, True, True), error
    assert run("run cards --pool -- true")[0] == 0
    assert changed(run, "pool remove cards")


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("pool set p", "--limit is missing"),
        ("pool set p --limit 0", "from 1 to 10000"),
        ("pool disable p 0", "--reason is missing"),
        ("pool disable p x --reason r", "SLOT must be"),
        ("locks pause --reason r", "the key is missing"),
        ("locks pause --prefix= --reason r", "must not be empty"),
        ("locks pause k --prefix k --reason r", "either KEY or --prefix"),
        ("locks pause k --reason r --for 0", "--for must be"),
        ("locks pause k --reason r --timeout 5", "add --wait"),
        (f"locks pause k --reason {'é' * 129}", "at most 256 bytes"),
    ],
)
def test_bad_arguments_change_nothing(run, line, words):
    code, _, error = run(line)
    assert (code, words in error) == (2, True), error
    assert json.loads(run("pool list --json")[1]) == {"pools": []}
