"""When a rollout may rely on a new process."""

from ticketing.protocol.reports.models import ClockStatus, Member, NodeStatus, PeerClock, RaftStatus
from ticketing.server.admin import readiness


def follower(*measured):
    raft = RaftStatus(members=tuple(Member(place=name, role="voter") for name in "abc"))
    clock = ClockStatus(peers=tuple(PeerClock(name, round_trip_ms=1) for name in measured))
    return NodeStatus(place="a", leader_serves=True, role="follower", raft=raft, clock=clock)


def test_a_new_voter_is_ready_once_it_has_had_a_round_trip_with_every_voter():
    process = readiness.Readiness()
    assert process.check(follower(), voter=False)
    assert not process.check(follower("b"), voter=True)
    assert process.check(follower("b", "c"), voter=True)
    assert process.check(follower(), voter=True)


def test_a_dead_voter_delays_readiness_only_for_a_while(monkeypatch):
    monkeypatch.setattr(readiness, "CONNECT_S", 0)
    assert readiness.Readiness().check(follower(), voter=True)
