"""The event log and the history of a key."""

import pytest

from tests.tui.fake_cluster import FakeCluster
from ticketing.admin.models import Lock, LockDetail, StreamEvent
from ticketing.tui.events import EVENTS_MAX, EventLog, KeyHistory
from ticketing.tui.model import ClusterView, KeyView

view = FakeCluster().view
HEALTHY, NO_LEADER = view(), view(node_1={"serving": False})


def logged(*views):
    log = EventLog()
    for cluster in views:
        log.add(cluster, 1)
    return [event.text for event in log.events]


@pytest.mark.parametrize(
    ("views", "expected"),
    [
        ([HEALTHY, view(node_2={"role": "candidate"})], []),
        (
            [NO_LEADER, NO_LEADER, HEALTHY],
            ["node-1 is no longer the leader", "node-1 is the leader in term 4"],
        ),
        (
            [view(node_2={"serving": True, "raft": {"term": "7"}})],
            ["node-2 is the leader in term 7 (was node-1 in term 4)"],
        ),
        ([view(node_1={"clock": {"gate": "closed"}}), HEALTHY], ["clock check fails", "clocks agree again"]),
        ([view(node_1={"domain": "9.ff"})], [f"new domain 9.ff (was {HEALTHY.leader.domain})"]),
        ([view(node_2=None), HEALTHY], ["node-2 is unreachable", "node-2 is reachable again"]),
        (
            [view(node_2={"node_id": None}), view(node_2={"node_id": "4"})],
            ["node-2 was replaced: id 2 became 4"],
        ),
        ([view(node_2={"role": "learner"})], ["node-2 changed from follower to learner"]),
        ([ClusterView(HEALTHY.nodes[:2]), HEALTHY], ["node-3 left the cluster", "node-3 was discovered"]),
    ],
)
def test_differences_between_refreshes(views, expected):
    assert logged(HEALTHY, *views)[1:] == expected


def test_log_is_bounded():
    assert len(logged(*[NO_LEADER, HEALTHY] * EVENTS_MAX)) == EVENTS_MAX


@pytest.mark.parametrize(
    ("event", "expected"),
    [
        (StreamEvent("leader"), []),
        (StreamEvent("gate", "gate"), []),
        (StreamEvent("gate", "step", step_ms=7), ["n: the wall clock jumped by +7 ms"]),
        (StreamEvent("overload", "loop"), ["n: the event loop stalled"]),
        (StreamEvent("member", "change", place="m", stage="catching_up"), ["replacing m: catching up"]),
        (StreamEvent("audit", event="reloaded"), ["n: reloaded"]),
        (
            StreamEvent(
                "audit", event="lock revoked", facts={"command": "1f", "name": "job", "key": "k", "who": None}
            ),
            ["n: lock revoked (key k, name job)"],
        ),
    ],
)
def test_streamed_events(event, expected):
    log = EventLog()
    log.add_streamed(event, "n")
    assert [entry.text for entry in log.events] == expected


def test_key_history_logs_each_change_once_and_ignores_failed_reads():
    history = KeyHistory()
    for token, renewal in (("7", 0), ("7", 0), ("7", 1), ("8", 0), (None, 0), (None, 0)):
        history.add(KeyView("k", LockDetail(token and Lock("k", token, name="a", renewal=renewal))), 1)
        history.add(KeyView("k", error="no leader"), 1)
    assert [event.text for event in history.events] == [
        "held by a, token 7",
        "extended, token 7",
        "held by a, token 8",
        "free",
    ]
