"""`status`, `locks show`, `locks list` and `events` show a real node's pools and pauses."""

import json
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest
from rich.cells import cell_len

from tests.support.terminal import on_terminal
from tests.support.waiting import until_sync
from ticketing import TicketBroker
from ticketing.operate.api_client.controls import change_controls, fetch_controls
from ticketing.protocol.reports.controls import Action, Change

pytestmark = pytest.mark.process
REASON = "[red]incident[/] `4711` " + "very long " * 20 + "end"


@pytest.fixture
def change(standalone, isolated, monkeypatch):
    monkeypatch.chdir(standalone.home)

    def apply(*fields, **more):
        return change_controls(standalone.access(), Change(*fields, **more))

    yield apply
    left = fetch_controls(standalone.access())
    for pool in left.pools:
        apply(Action.REMOVE, pool.name)
    for pause in left.pauses:
        apply(Action.RESUME, pause.key, prefix=pause.prefix)


@pytest.fixture
def broker(standalone):
    with TicketBroker.from_config(standalone.home, name="shop") as broker:
        yield broker


def page(*words):
    lines = on_terminal(*words).lines
    assert max(map(cell_len, lines)) <= 80
    return " ".join(" ".join(lines).split())


def test_locks_have_the_present_limit_of_their_pool_and_no_placeholder(change, broker, run_cli):
    def use():
        with broker.semaphore("gpu", weight=2):
            pass

    change(Action.SET, "gpu", limit=4)
    with ThreadPoolExecutor() as threads, broker.semaphore("gpu", weight=3):
        change(Action.SET, "gpu", limit=5)
        change(Action.DISABLE, "gpu", "fan broken", slot=4)
        threads.submit(use)
        until_sync(lambda: broker.inspect_sync("gpu").waiting, "the call waits")
        found = json.loads(run_cli("locks", "show", "gpu", "--json")[1])
        assert (found["lock"]["limit"], found["lock"]["own_limit"], found["waiters"][0]["limit"]) == (
            5,
            None,
            None,
        )
        assert found["pools"][0]["disabled"][0]["reason"] == "fan broken"
        shown, listed = page("locks", "show", "gpu"), page("locks", "list")
        assert "gpu is a pool with 3 of 5 permits in use, and 1 slot disabled." in shown
        assert "3/5" in listed
        assert all(
            "Slot 4 of gpu was disabled by" in each and "fan broken" in each for each in (shown, listed)
        )
    assert "gpu is a pool with 0 of 5 permits in use" in page("locks", "show", "gpu")


def test_a_pause_and_its_whole_reason_stand_beside_its_keys_only(change, broker, run_cli):
    with broker.lock("deploy/prod"), broker.lock("stock/1"):
        change(Action.PAUSE, "deploy/", REASON, prefix=True)
        for words in ("show deploy/prod", "show deploy/free", "list", "list deploy/free", "list de"):
            assert REASON in page("locks", *words.split()), words
            _, out, error = run_cli("locks", *words.split())
            assert (REASON in out, REASON in error) == (False, True), words
        assert "paused" not in page("locks", "show", "stock/1") + page("locks", "list", "stock/")
        locks = json.loads(run_cli("locks", "list", "--json")[1])["locks"]
        assert {lock["key"]: lock["paused"] for lock in locks} == {"deploy/prod": True, "stock/1": False}


def test_show_learns_the_pause_and_the_limit_without_an_admin_file(
    change, broker, standalone, tmp_path, monkeypatch
):
    change(Action.SET, "gpu", limit=2)
    with broker.semaphore("gpu"):
        change(Action.SET, "gpu", limit=7)
        change(Action.PAUSE, "gp", "driver update", prefix=True, for_s=3_600)
        shutil.copy(standalone.config, tmp_path)
        monkeypatch.chdir(tmp_path)
        shown = page("locks", "show", "gpu")
    assert "gpu is a pool with 1 of 7 permits in use. - The key gpu is paused until" in shown
    assert "driver update" in shown


def test_status_lists_every_pause_and_stays_healthy(change, run_cli):
    for number in range(12):
        change(Action.PAUSE, f"key-{number}", f"reason {number}")
    code, out, _ = run_cli("status", "--check", "--json")
    found = json.loads(out)
    assert (code, len(found["pauses"]), found["more_pauses"], found["cluster_version"]) == (0, 12, 0, 3)
    assert run_cli("status")[2].count("is paused by") == page("status", "--wide").count("is paused by") == 12
    shown = page("status")
    assert shown.count("is paused by") == 10
    assert (
        "Add --wide to list 2 more pauses. To end the oldest pause, run `ticketing locks resume key-0`."
        in shown
    )


def test_events_tell_each_change_once_and_no_repeat(change, run_cli):
    for _ in range(2):
        change(Action.PAUSE, "told", "told why")
    change(Action.RESUME, "told", "told over")
    lines = [line for line in run_cli("events")[1].splitlines() if "told" in line]
    assert [(line[21:].partition(" (")[0], line.rpartition(": ")[2]) for line in lines] == [
        ("The key told was paused", "told why)."),
        ("The key told was resumed", "told over)."),
    ]
    assert "told" not in run_cli("events", "--kind", "member")[1]
    assert "controls changed: pause lifted (key told" in run_cli("events", "--all")[1]


def test_the_refusals_of_a_pause_are_no_overload(change, run_cli):
    change(Action.PAUSE, "refused", "incident")
    assert [run_cli("acquire", "refused", "--wait", "0")[0] for _ in range(3)] == [4] * 3
    # The node reports its counters once a second, and this expiry comes later than that.
    assert run_cli("acquire", "brief", "--lease", "2")[0] == 0
    until_sync(lambda: "brief expired" in run_cli("events")[1], "the lease expires", step_s=0.5)
    assert "refused requests" not in run_cli("events", "--all", "--kind", "overload")[1]
    assert json.loads(run_cli("status", "--json")[1])["findings"] == []
