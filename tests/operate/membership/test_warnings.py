"""What a replacement or a resize waits for, and what it says before it begins."""

from types import SimpleNamespace

import pytest

from ticketing.operate.membership import applications, history
from ticketing.operate.membership.model import ReplaceChange, ResizeChange, Run
from ticketing.protocol.reports.models import (
    NOT_RECORDED,
    STOPPED,
    HistoryCopy,
    HistoryGap,
    HistoryStatus,
    NodeStatus,
    ProcessStatus,
)
from ticketing.server.node.settings import NodeList, NodeSpec

HOUR = 3_600_000
NODES = NodeList(1, tuple(NodeSpec(f"node-{n}", f"h{n}:5225", "", "") for n in range(1, 6)))
IN_PLACE = ReplaceChange("node-1", NODES.nodes[0])
MOVE = ReplaceChange("node-1", NODES.nodes[0]._replace(client="new:5225"))
SHRINK = ResizeChange(2, (), ("node-1", "node-2"))
STALLED = Run(history_stalled_s=history.STALLED_S)


def kept(since, *gaps, why=NOT_RECORDED, **more):
    return HistoryStatus(
        True, since * HOUR, tuple(HistoryGap(a * HOUR, b * HOUR, why) for a, b in gaps), **more
    )


def facts(*histories, version=3, tls=True, cluster_id="0123456789ab"):
    """None stands for a node that does not respond."""
    named = {f"node-{number}": each for number, each in enumerate(histories, 1)}
    statuses = [
        NodeStatus(
            place=name,
            cluster_version=version,
            cluster_id=cluster_id,
            process=ProcessStatus(tls=tls, history=each),
        )
        for name, each in named.items()
        if each
    ]
    silent = [name for name, each in named.items() if not each]
    return SimpleNamespace(statuses=statuses, silent=silent, nodes=NODES, sighting=SimpleNamespace(leader={}))


def said(change, seen):
    return [str(each) for each in history.warnings_before(change, seen)]


@pytest.mark.parametrize(
    ("change", "histories"),
    [
        (IN_PLACE, [kept(1), kept(1), kept(5)]),
        (IN_PLACE, [kept(1), kept(1, (2, 3)), kept(1, (4, 5))]),
        (IN_PLACE, [kept(1, (2, 3)), kept(1, (2, 3)), kept(4)]),
        (IN_PLACE, [None, kept(1, (2, 3), why=STOPPED), kept(1, (2, 3), why=STOPPED)]),
        (IN_PLACE, [HistoryStatus()] * 3),
        (SHRINK, [kept(1), kept(1), kept(1), kept(5), kept(5)]),
    ],
)
def test_change_that_loses_nothing_neither_waits_nor_warns(change, histories):
    seen = facts(*histories)
    assert (history.wait_before(change, seen, Run()), said(change, seen)) == (None, [])


def test_change_waits_for_the_last_copy_and_names_the_period_once_the_copy_has_stalled():
    copying = kept(1, (1, 3), copy=HistoryCopy("node-1", 42))
    seen = facts(kept(1), copying, kept(4, copy_fault="the copy from node-1 failed: disk"))
    assert list(history.wait_before(IN_PLACE, seen, Run()).lines) == [
        "waiting for a copy of the history that only node-1 can provide",
        "node-2 has copied 40 % from node-1",
    ]
    assert history.wait_before(IN_PLACE, seen, STALLED) is None
    (warning,) = said(IN_PLACE, seen)
    assert "from 1970-01-01 01:00:00 to 1970-01-01 03:00:00 UTC will be lost with node-1" in warning
    assert "on node-3, the copy from node-1 failed: disk" in warning


def test_shrink_waits_for_what_only_the_two_leaving_nodes_have():
    assert history.wait_before(SHRINK, facts(kept(1), kept(1), kept(2), kept(2), kept(2)), Run())


@pytest.mark.parametrize("other", [kept(3, keeps_from_ms=3 * HOUR), HistoryStatus()])
def test_period_for_which_no_other_node_has_room_is_named_without_a_wait(other):
    seen = facts(kept(1), other, other)
    assert (history.wait_before(IN_PLACE, seen, Run()), history.wait_after(seen, Run())) == (None, None)
    assert "settings leave no room" in said(IN_PLACE, seen)[0]


def test_dead_node_blocks_nothing_and_the_command_names_what_the_others_lack():
    seen = facts(None, kept(1, (1, 3)), kept(2))
    assert history.wait_before(IN_PLACE, seen, Run()) is None
    assert "lack the history from 1970-01-01 01:00:00 to 1970-01-01 01:59:59 UTC" in said(IN_PLACE, seen)[0]


def test_command_ends_once_two_nodes_have_each_period():
    alone = facts(kept(5), kept(5), kept(1))
    assert history.wait_after(alone, Run()).for_history
    assert history.wait_after(facts(kept(5), kept(1), kept(1)), Run()) is None
    assert history.wait_after(alone, STALLED) is None
    assert "only node-3 has the history from" in str(next(history.warnings_after(alone)))


def test_unfinished_upgrade_names_its_command_and_waits_for_nothing():
    seen = facts(kept(1), kept(5), kept(5), version=2)
    assert (history.wait_before(IN_PLACE, seen, Run()), history.wait_after(seen, Run())) == (None, None)
    assert "ticketing finish-upgrade" in said(IN_PLACE, seen)[0]


@pytest.mark.parametrize(
    ("change", "cluster", "reason", "names"),
    [
        (IN_PLACE, {"tls": False}, "", []),
        (MOVE, {}, "library before 3.0", ["old"]),
        (SHRINK, {}, "before the nodes leave", ["old"]),
        (MOVE, {"tls": False}, "no TLS", ["old", "current"]),
        (MOVE, {"cluster_id": None}, "ticketing finish-upgrade", ["old", "current"]),
    ],
)
def test_change_names_the_applications_that_need_the_new_file(monkeypatch, change, cluster, reason, names):
    clients = [
        {"name": "old", "sessions": 1, "remotes": ["10.0.0.1:4"]},
        {"name": "current", "sessions": 1, "remotes": ["10.0.0.2:4"], "learns_members": True},
        {"name": "gone", "locks": 1},
    ]
    leader = SimpleNamespace(get=lambda *_, **__: {"clients": clients})
    monkeypatch.setattr(applications, "LeaderClient", lambda _access: leader)
    text = "".join(map(str, applications.warnings_before(change, facts(kept(1), **cluster), None)))
    assert (bool(text), reason in text) == (bool(names), True)
    assert [name for name in ("old", "current", "gone") if f"{name} (" in text] == names
