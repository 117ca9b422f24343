"""The cluster view, the dashboard state and the JSON output."""

import json

import pytest
from hypothesis import given, settings

from tests.support.statuses import corrupted
from tests.tui.fake_cluster import FakeCluster, Lock
from ticketing.common.units import MS
from ticketing.protocol.reports.models import LockPage, parse
from ticketing.tui.json_output import to_json
from ticketing.tui.model import LockList, Snapshot
from ticketing.tui.query import Query, rows_for
from ticketing.tui.render.frame import frame
from ticketing.tui.state import DashboardState

CLUSTER = FakeCluster()
NOW_MS = CLUSTER.wall_ms


def snapshot(*locks, **changes):
    listed = LockList(Query(), parse(LockPage, {"locks": list(locks)}).locks, wall_ms=NOW_MS)
    return Snapshot(1, NOW_MS, CLUSTER.view(**changes), listed)


def output(*locks, **changes):
    return to_json(DashboardState(), snapshot(*locks, **changes))


def test_nodes_have_the_leaders_measurements():
    leader, follower, down = output(node_3=None)["nodes"]
    assert (leader["clock_difference_ms"], leader["clock_error_ms"]) == (0, None)
    assert [follower[key] for key in ("clock_difference_ms", "lag", "certificate_days")] == [1.5, 0, 300]
    assert (down["reachable"], down["error"]) == (False, "connection refused")


def test_the_last_status_of_an_unreachable_leader_does_not_count():
    cluster = output(node_1=None)["cluster"]
    assert [cluster[key] for key in ("served", "leader", "redundancy", "answering")] == [False, None, None, 2]


def test_faults_include_warnings_and_provably_wrong_clocks():
    peers = [{"place": "node-2", "verdict": "outside"}, {"place": "node-3", "verdict": "unknown"}]
    changes = {"process": {"reload_fault": "no such file"}, "clock": {"peers": peers}}
    reload, clock = output(node_1=changes)["cluster"]["faults"]
    assert "no such file" in reload
    assert "node-2" in clock


def test_lock_durations():
    held, clock_set_back = (Lock("k", 7, held_ms=ms).to_json(NOW_MS) for ms in (15_000, -5_000))
    rows = output(held, clock_set_back, {"key": "free", "waiting": 3})["locks"]["locks"]
    assert [(row["lease_ms"], row["held_ms"]) for row in rows] == [
        (30_000, 15_000),
        (30_000, 0),
        (None, None),
    ]


def test_a_key_with_a_new_holder_is_marked():
    state = DashboardState()
    for tokens in ({"a": "1", "b": "2"}, {"a": "1", "b": "3", "c": "4"}):
        state.update(snapshot(*({"key": key, "token": token} for key, token in tokens.items())))
    assert state.handed_over == {("b", None)}


@settings(max_examples=100, deadline=None, derandomize=True)
@given(corrupted(CLUSTER.status(CLUSTER.nodes["node-1"])), corrupted(Lock("k", 7).to_json(NOW_MS)))
def test_any_response_can_be_rendered(status, lock):
    state = DashboardState()
    state.update(snapshot())
    state.update(snapshot(lock, node_1=status))
    assert all(len(line) <= 80 for line in frame(state, state.snapshot, 80))
    assert len(json.loads(json.dumps(to_json(state, state.snapshot)))["nodes"]) == 3


@pytest.mark.parametrize(
    ("age_ms", "interval_s", "stale"),
    [(1_999, 0.25, False), (2_001, 0.25, True), (24_999, 10, False), (25_001, 10, True)],
)
def test_staleness(age_ms, interval_s, stale):
    assert DashboardState(interval_s=interval_s, clock_ns=lambda: 1 + age_ms * MS).is_stale(1) is stale


def test_page_size_is_bounded():
    assert [rows_for(visible) for visible in (1, 60, 10_000)] == [50, 100, 1_000]
