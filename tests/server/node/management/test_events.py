"""The event log, and the events that a node emits."""

from typing import Any

import pytest

from tests.server.node.fake_shell import OWNER, Machine, VirtualCluster
from ticketing.common.units import SECOND
from ticketing.operate.api_client.event_text import describe
from ticketing.protocol import frames
from ticketing.protocol.reports.models import StreamEvent, parse
from ticketing.server.node.events import EVENTS_MAX, EventLog
from ticketing.server.node.settings import NodeLimits


def log() -> EventLog:
    return EventLog(lambda: 7_000_000)


def test_reader_gets_later_events_in_order() -> None:
    events = log()
    for place in "abc":
        events.add("member", place=place)
    read = events.read(1, 10)
    assert [event["place"] for event in read.events] == ["b", "c"]
    assert read.lost == 0
    assert read.events[0] == {"number": 2, "time_ms": 7, "kind": "member", "place": "b"}
    assert [event["place"] for event in events.read(0, 2).events] == ["a", "b"]
    assert events.read(3, 10) == ([], 0)


def test_slow_reader_learns_how_many_it_lost() -> None:
    events = log()
    for _ in range(EVENTS_MAX + 5):
        events.add("lock")
    read = events.read(2, 1)
    assert read.lost == 3
    assert read.events[0]["number"] == 6


def test_position_from_another_process_is_detected() -> None:
    events = log()
    events.add("lock")
    assert events.read(9, 10) == ([], None)


def test_listeners_are_notified_until_removed() -> None:
    events = log()
    notified: list[int] = []

    def notify() -> None:
        notified.append(events.newest)

    events.listen(notify)
    events.add("gate")
    events.unlisten(notify)
    events.add("gate")
    assert notified == [1]


def formed() -> VirtualCluster:
    cluster = VirtualCluster()
    cluster.start()
    cluster.settle()
    cluster.world.run(SECOND)
    return cluster


def events_of(machine: Machine, kind: str, after: int = 0) -> list[dict[str, Any]]:
    return [event for event in machine.up.events.read(after, EVENTS_MAX).events if event["kind"] == kind]


def test_every_node_reports_a_new_leader() -> None:
    cluster = formed()
    old = cluster.leader
    marks = {machine: machine.up.events.newest for machine in cluster.followers}
    old.kill()
    cluster.world.until(lambda: len(cluster.serving()) == 1)
    cluster.world.run(SECOND)
    new = cluster.leader
    for machine, mark in marks.items():
        last = events_of(machine, "leader", mark)[-1]
        assert last["leader"]["place"] == new.spec.name
        assert last["serving"] is (machine is new)
        assert machine.up.event_source.leader_changes == 2


def test_gate_events_name_the_wrong_clocks() -> None:
    cluster = formed()
    leader = cluster.leader
    mark = leader.up.events.newest
    for machine in cluster.followers:
        machine.wall_offset_ns = 2 * SECOND
    cluster.world.run(3 * SECOND)
    odd = next(machine for machine in cluster.machines if machine.wall_offset_ns == 0)
    closed = next(event for event in events_of(odd, "gate", mark) if event.get("gate") == "closed")
    assert len(closed["outside"]) == 2
    assert "2000" in closed["outside"][0]
    assert [(peer["verdict"], round(peer["difference_ms"], -2)) for peer in closed["clocks"]] == [
        ("outside", 2000)
    ] * 2
    odd.wall_offset_ns = 2 * SECOND
    cluster.world.run(3 * SECOND)
    assert events_of(odd, "gate", mark)[-1]["gate"] == "open"
    assert [event["step_ms"] for event in events_of(odd, "gate", mark) if event["what"] == "step"] == [2_000]
    assert odd.up.clock.steps == 1


def test_rejoin_emits_redundancy_and_stage_events() -> None:
    cluster = formed()
    leader, lost = cluster.leader, cluster.followers[0]
    mark = leader.up.events.newest
    lost.kill()
    cluster.world.run(4 * SECOND)
    lost.start()
    cluster.world.until(lambda: lost.up.raft is not None)
    lost.pause()  # Otherwise it catches up between two polls.
    cluster.world.run(SECOND)
    lost.resume()
    cluster.world.until(
        lambda: lost.up.raft is not None and lost.up.raft.configuration.is_voter(lost.up.raft.me)
    )
    cluster.world.run(3 * SECOND)
    member = events_of(leader, "member", mark)
    values = [event["redundancy"] for event in member if event["what"] == "redundancy"]
    assert values[0] == 0
    assert values[-1] == 1
    assert {"voter", "removed", "change"} <= {event["what"] for event in member}
    stages = [event["stage"] for event in member if event["what"] == "change"]
    assert "catching_up" in stages


def test_redundancy_event_gives_the_fault_that_lowers_it() -> None:
    cluster = formed()
    leader, odd = cluster.leader, cluster.followers[0]
    odd.wall_offset_ns = 2 * SECOND
    cluster.world.run(15 * SECOND)
    last = [event for event in events_of(leader, "member") if event["what"] == "redundancy"][-1]
    assert describe(parse(StreamEvent, last), "n") == (
        f"n: failures tolerated 0, because the clock of {odd.spec.name} disagrees with the others"
    )


def test_counters_are_summed_every_second() -> None:
    cluster = formed()
    leader = cluster.leader
    client = cluster.connect(leader)
    mark = leader.up.events.newest
    client.send(b"".join(frames.encode_q(9, 9, OWNER + n, b"k%d" % n) for n in range(1, 51)))
    cluster.world.run(2 * SECOND)
    (event,) = events_of(leader, "lock", mark)
    assert event["counts"] == {"granted": 50}
    assert events_of(leader, "session", mark)[-1]["open"] == 1


@pytest.mark.costly
def test_idle_node_emits_nothing() -> None:
    cluster = formed()
    cluster.world.run(5 * SECOND)
    marks = [machine.up.events.newest for machine in cluster.machines]
    cluster.world.run(60 * SECOND)
    assert [machine.up.events.newest for machine in cluster.machines] == marks


def test_capacity_refusals_emit_overload() -> None:
    cluster = VirtualCluster(limits=NodeLimits(waiters=1))
    cluster.start()
    cluster.settle()
    leader = cluster.leader
    client = cluster.connect(leader)
    mark = leader.up.events.newest
    client.send(b"".join(frames.encode_q(9, 9, OWNER + n, b"k") for n in range(1, 6)))
    cluster.world.run(2 * SECOND)
    (event,) = events_of(leader, "overload", mark)
    assert event["counts"] == {"busy_waiters": 3}


def test_stall_emits_overload() -> None:
    cluster = formed()
    machine = cluster.followers[0]
    mark = machine.up.events.newest
    machine.pause()
    cluster.world.run(SECOND)
    machine.resume()
    cluster.world.run(2 * SECOND)
    assert [event["what"] for event in events_of(machine, "overload", mark)] == ["loop"]
