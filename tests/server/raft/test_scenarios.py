"""Failures reported for other Raft systems, replayed on a `Network` that checks safety after every event."""

import random
from functools import partial

import pytest

from tests.server.raft.network import Network, Process, S
from ticketing.common.units import MS
from ticketing.server.raft.election import Role
from ticketing.server.raft.membership import swapping, with_learner
from ticketing.server.raft.messages import (
    AppendEntries,
    PreVoteRequest,
    TimeoutNow,
    VoteRequest,
    WireEntry,
    encode_change,
)
from ticketing.server.raft.types import (
    BLANK,
    Base,
    Configuration,
    ConfigurationChange,
    EntryKind,
    Member,
    RaftSettings,
)


def others(network: Network, member: Member) -> list[Member]:
    return [other for other in network.processes if other != member]


def led_by_another(network: Network, than: Process) -> bool:
    leader = network.leader()
    return leader is not None and leader is not than and leader.raft.own_term_committed


def followers(network: Network) -> list[Process]:
    return [process for process in network.running() if process.raft.role is not Role.LEADER]


def serving(network: Network) -> bool:
    leader = network.leader()
    return leader is not None and leader.raft.own_term_committed


def commit_one(network: Network, within_ns: int = 5 * S) -> None:
    """Propose an entry and wait for it to commit."""
    leader = network.run_to_leader(within_ns)
    index = network.propose(leader)
    assert network.run(within_ns, lambda: network.highest_decided >= index)


def add_learner(network: Network) -> Member:
    """Add a blank process as a learner."""
    leader = network.run_to_leader()
    learner = network.start_blank()
    change(network, with_learner(leader.raft.configuration, learner))
    return learner


def change(network: Network, configuration: Configuration) -> None:
    leader = network.run_to_leader()
    leader.raft.propose_configuration(ConfigurationChange(configuration), leader.now())
    network.flush(leader)


def catch_up(network: Network, member: Member) -> None:
    raft = network.run_to_leader().raft

    def caught_up() -> bool:
        progress = raft.progress(member)
        return progress is not None and progress.match >= raft.commit_index > 0

    assert network.run(5 * S, caught_up), f"{member} does not catch up"


def replace(network: Network, old: Member) -> Member:
    """Replace a voter as a node does: add a learner, catch it up, then make a joint change."""
    learner = add_learner(network)
    leader = network.run_to_leader()
    catch_up(network, learner)
    change(network, swapping(leader.raft.configuration, old, learner))

    def done() -> bool:
        now = network.leader()
        return (
            now is not None
            and now.raft.committed_configuration.voters.count(learner) == 1
            and not (now.raft.committed_configuration.joint)
        )

    assert network.run(5 * S, done), "the change does not end"
    return learner


@pytest.mark.costly
def test_f059_a_leader_without_a_majority_steps_down_and_one_clean_take_over_follows() -> None:
    network = Network(1, voters=5)
    old = network.run_to_leader()
    companion = others(network, old.member)[0]
    network.split([old.member, companion])
    decided = network.highest_decided
    cut_at = network.now

    while network.propose(old, b"x" * 1000):
        network.run(10 * MS)
    assert old.raft.role is Role.FOLLOWER
    assert network.now - cut_at <= 900 * MS
    log = old.raft._replica.log
    assert log.bytes_between(0, log.last_index) < network.settings.uncommitted_bytes_max
    new = network.run_to_leader()
    assert new.member not in (old.member, companion)
    assert all(entry.index <= decided for entry in old.applied)
    term = new.raft.term
    commit_one(network)
    network.run(30 * S)
    assert new.raft.term == term, "the minority side disturbs nobody"
    network.heal()
    commit_one(network)
    network.run(2 * S)
    assert (new.raft.role, new.raft.term) == (Role.LEADER, term)
    assert old.raft.last_index == new.raft.last_index


@pytest.mark.costly
def test_f060_three_of_five_elect_a_leader_whatever_state_each_is_in() -> None:
    """The leader dies while one follower lags and another has just come back from a partition."""
    rounds = []
    for seed in range(60):
        network = Network(seed, voters=5)
        rng = random.Random(seed)
        leader = network.run_to_leader()
        lagging, healed, dead, _ = rng.sample(others(network, leader.member), 4)
        network.cut |= {(leader.member, lagging)}
        network.isolate(healed)
        network.run(rng.randrange(100 * MS, 3 * S))
        commit_one(network)
        network.heal()
        network.run(rng.randrange(0, 300 * MS))
        network.crash(dead)
        network.crash(leader.member)
        crashed_at = network.now
        network.run_to_leader(5 * S)
        rounds.append((network.now - crashed_at) / (800 * MS))
    assert max(rounds) < 3
    assert sum(needed > 2 for needed in rounds) <= 1


@pytest.mark.parametrize("deaf", [True, False])
def test_f061_a_follower_with_one_direction_cut_deposes_nobody(deaf: bool) -> None:
    network = Network(3)
    leader = network.run_to_leader()
    term = leader.raft.term
    victim = others(network, leader.member)[0]
    for other in others(network, victim):
        network.cut.add((other, victim) if deaf else (victim, other))
    for _ in range(30):
        network.run(1 * S)
        commit_one(network)
    assert (network.leader(), leader.raft.term) == (leader, term)
    network.heal()
    network.run(3 * S)
    assert (network.leader(), leader.raft.term) == (leader, term), "nor after healing"
    assert network.raft(victim).applied_index == leader.raft.applied_index


def test_f061_a_leader_that_hears_nobody_steps_down_and_another_follows() -> None:
    network = Network(4)
    leader = network.run_to_leader()
    for other in others(network, leader.member):
        network.cut.add((other, leader.member))
    cut_at = network.now
    assert network.run(5 * S, partial(led_by_another, network, leader))
    assert network.now - cut_at < 2500 * MS
    new = network.run_to_leader()
    term = new.raft.term
    network.run(30 * S)
    network.heal()
    network.run(3 * S)
    assert (network.leader(), new.raft.term) == (new, term)


@pytest.mark.costly
def test_f064_returning_removed_member_causes_no_election() -> None:
    network = Network(5)
    leader = network.run_to_leader()
    term = leader.raft.term
    victim = others(network, leader.member)[0]
    network.isolate(victim)
    network.run(30 * S)
    replace(network, victim)
    network.sent.clear()
    network.heal()
    for _ in range(30):
        network.run(1 * S)
        commit_one(network)
    assert (network.leader(), leader.raft.term) == (leader, term)
    assert network.raft(victim).term == term, "it asked, and was refused by all who hear the leader"
    assert network.sent.get("VoteRequest", 0) == 0


@pytest.mark.costly
@pytest.mark.parametrize("voter_down", [False, True])
def test_f065_a_learner_never_leads_however_the_leader_dies(voter_down: bool) -> None:
    for seed in range(40):
        network = Network(seed)
        leader = network.run_to_leader()
        for _ in range(20):
            network.propose(leader)
        if voter_down:
            network.crash(others(network, leader.member)[0])
        learner = add_learner(network)
        network.run(random.Random(seed).randrange(1, 300 * MS))
        network.crash(leader.member)

        def learner_campaigns(network: Network = network, learner: Member = learner) -> bool:
            return network.raft(learner).role in (Role.CANDIDATE, Role.LEADER)

        assert not network.run(4 * S, learner_campaigns), f"seed {seed}"
        assert serving(network) is not voter_down, f"seed {seed}"


@pytest.mark.costly
def test_f072_a_leader_can_be_replaced_under_load_and_through_a_partition() -> None:
    for seed in range(20):
        network = Network(seed, settings=RaftSettings(log_keep_bytes=2_000))
        rng = random.Random(seed)
        leader = network.run_to_leader()
        learner = add_learner(network)
        catch_up(network, learner)
        cut_at = network.now + rng.randrange(1, 20 * MS)
        pair = {(leader.member, learner), (learner, leader.member)}
        network.at(cut_at, partial(network.cut.update, pair))
        network.at(cut_at + 200 * MS, network.cut.clear)
        change(network, swapping(leader.raft.configuration, leader.member, learner))
        pause = longest = 0
        for _ in range(150):
            network.run(10 * MS)
            now = network.leader()
            if now is not None and network.propose(now) and now.raft.own_term_committed:
                pause = 0
            pause += 10 * MS
            longest = max(longest, pause)
        new = network.run_to_leader()
        assert new is not leader
        assert leader.raft.role is Role.FOLLOWER
        assert learner in new.raft.committed_configuration.voters
        assert longest <= 1200 * MS, f"seed {seed}: {longest / MS} ms"


def test_f073_a_transfer_waits_for_a_lagging_target_and_is_short_when_it_can_be() -> None:
    network = Network(7)
    leader = network.run_to_leader()
    target = others(network, leader.member)[0]
    for _ in range(50):
        network.propose(leader, b"x" * 500)
    began = network.now
    assert leader.raft.transfer(target, leader.now()) is None
    network.flush(leader)
    assert network.run(1 * S, lambda: network.raft(target).own_term_committed)
    assert network.now - began < 50 * MS
    assert network.raft(target).last_index >= leader.raft.commit_index


def test_f073_transfer_ends_in_time_when_timeout_now_is_lost() -> None:
    network = Network(8)
    leader = network.run_to_leader()
    target = others(network, leader.member)[0]
    network.drop_message = lambda _sender, _target, message: isinstance(message, TimeoutNow)
    assert leader.raft.transfer(target, leader.now()) is None
    network.flush(leader)
    network.run(799 * MS)
    assert network.propose(leader) == 0
    network.run(2 * MS)
    assert network.propose(leader) > 0
    assert network.leader() is leader


def test_f073_leader_stays_when_the_target_cannot_catch_up() -> None:
    network = Network(9)
    leader = network.run_to_leader()
    target = others(network, leader.member)[0]
    network.drop_message = lambda _sender, to, message: to == target and isinstance(message, AppendEntries)
    network.propose(leader)
    assert leader.raft.transfer(target, leader.now()) is None
    network.flush(leader)
    network.run(1 * S)
    assert network.sent.get("TimeoutNow", 0) == 0
    assert leader.raft.transferring is None
    network.drop_message = None
    commit_one(network)


@pytest.mark.costly
def test_f074_barrier_on_a_new_leader_sees_the_last_commit() -> None:
    for seed in range(30):
        network = Network(seed)
        leader = network.run_to_leader()
        commit_one(network)
        network.crash(leader.member)
        asked = 0
        for _ in range(60):
            network.run(30 * MS)
            for process in followers(network) + [p for p in network.running() if p.raft.role is Role.LEADER]:
                asked += network.begin_barrier(process) > 0
        assert asked > 0
        assert network.barriers_through > 0


@pytest.mark.costly
def test_f078_throttled_followers_do_not_let_the_log_grow_past_the_bound() -> None:
    network = Network(11)
    network.run_to_leader()
    network.delay_ns = (100 * MS, 150 * MS)
    bound = network.settings.uncommitted_bytes_max
    for _ in range(20):
        leader = network.run_to_leader()
        while network.propose(leader, b"x" * 200_000):
            pass
        for process in network.running():
            log = process.raft._replica.log
            assert log.bytes_between(process.raft.commit_index, log.last_index) <= bound
        leader.raft.transfer(others(network, leader.member)[0], leader.now())
        network.flush(leader)
        network.run(300 * MS)
    network.heal()
    network.delay_ns = (1 * MS, 2 * MS)
    commit_one(network)


def test_a_crashed_leader_whose_links_are_refused_is_replaced_in_a_quarter_of_a_second() -> None:
    waits = []
    for seed in range(50):
        network = Network(seed)
        leader = network.run_to_leader()
        network.run(500 * MS)
        network.crash(leader.member)
        crashed_at = network.now
        network.run(1 * MS)
        for process in network.running():
            process.raft.leader_gone(process.now())
            network.flush(process)
        network.run_to_leader()
        waits.append(network.now - crashed_at)
    assert sorted(waits)[len(waits) // 2] < 100 * MS
    assert sum(wait > 250 * MS for wait in waits) <= 3


def test_a_dead_voter_is_replaced_by_a_blank_process_without_a_pause() -> None:
    network = Network(12)
    leader = network.run_to_leader()
    for _ in range(200):
        network.propose(leader)
        network.run(1 * MS)
    term = leader.raft.term
    victim = others(network, leader.member)[0]
    network.crash(victim)
    learner = replace(network, victim)
    commit_one(network)
    network.run(200 * MS)
    assert leader.raft.term == term
    assert network.raft(learner).applied_index == leader.raft.applied_index
    # The new voter counts: it and the last original voter survive the loss of the leader.
    network.crash(leader.member)
    commit_one(network)


def test_all_three_can_be_replaced_one_after_the_other() -> None:
    network = Network(13)
    for old in list(network.processes):
        leader = network.run_to_leader()
        if leader.member == old:
            leader.raft.transfer(others(network, old)[-1], leader.now())
            network.flush(leader)
            assert network.run(2 * S, partial(led_by_another, network, leader))
        replace(network, old)
        network.crash(old)
        commit_one(network)
    leader = network.run_to_leader()
    assert [voter.node_id for voter in leader.raft.configuration.voters] == [4, 5, 6]


def test_a_quiet_cluster_sends_heartbeats_and_nothing_else() -> None:
    network = Network(14)
    network.run_to_leader()
    network.run(1 * S)
    network.sent.clear()
    network.run(10 * S)
    assert set(network.sent) == {"AppendEntries", "AppendReply"}
    assert 390 <= network.sent["AppendEntries"] <= 402


def test_deposed_leader_passes_no_barrier_after_a_pause() -> None:
    """Related to field report F082."""
    network = Network(15)
    old = network.run_to_leader()
    network.stop(old.member)
    network.run(3 * S)
    new = network.run_to_leader()
    assert new is not old
    network.resume(old.member)
    assert not old.raft.confirmed
    network.run(200 * MS)
    assert old.raft.role is Role.FOLLOWER
    assert old.raft.leader == new.member


def test_a_long_pause_of_a_follower_starts_no_election() -> None:
    network = Network(16)
    leader = network.run_to_leader()
    victim = others(network, leader.member)[0]
    network.stop(victim)
    network.run(10 * S)
    network.sent.clear()
    network.resume(victim)
    network.run(2 * S)
    assert not {PreVoteRequest.__name__, VoteRequest.__name__} & set(network.sent)
    assert network.leader() is leader


def test_learner_leads_when_it_is_the_only_electable_member() -> None:
    """Voters A to E, with N about to replace E. The leaders A (term 2) and C (term 3) have crashed.

    B has the joint configuration of term 2, and D and E only the entries before it. N, a learner in its own log,
    has C's first entry. B needs the vote of N, and D and E need that of B; both refuse. Only N can win.
    """
    network = Network(17, voters=5)
    a, b, c, d, e = network.processes
    network.crash(a)
    network.crash(c)
    n = network.start_blank()
    voters = Configuration((a, b, c, d, e))
    learning = with_learner(voters, n)
    joint = swapping(learning, e, n)

    def entry(term: int, kind: EntryKind, configuration: Configuration | None = None) -> WireEntry:
        data = b"" if configuration is None else encode_change(ConfigurationChange(configuration))
        return WireEntry(term, kind, data, 0)

    first = entry(2, EntryKind.CONFIGURATION, learning)
    network.raft(n).restore(Base(1, 1, voters), network.processes[n].now())
    for sender, term, member, entries in (
        (a, 2, b, [first, entry(2, EntryKind.CONFIGURATION, joint)]),
        (a, 2, d, [first]),
        (a, 2, e, [first]),
        (c, 3, n, [first, entry(3, EntryKind.EMPTY)]),
    ):
        process = network.processes[member]
        process.raft.step(sender, AppendEntries(term, 1, 1, 1, 2, entries), process.now())
        network.flush(process)
    led: list[Member] = []

    def voter_leads() -> bool:
        leader = network.leader()
        if leader is not None and leader.member not in led:
            led.append(leader.member)
        return leader is not None and leader.raft.own_term_committed and leader.member != n

    assert network.run(20 * S, voter_leads)
    assert led[0] == n
    assert len(led) == 2, "a non-voter transfers leadership at once"
    leader = network.run_to_leader()
    assert leader.raft.configuration == learning, "the joint configuration was never decided"
    commit_one(network)


def test_uncommitted_node_id_can_be_reassigned() -> None:
    """A leader that is cut off gives the next NodeId to a process that dies; the next leader gives it to another."""
    network = Network(1, voters=5)
    former = network.run_to_leader()
    gone, *_ = others(network, former.member)
    network.crash(gone)
    network.isolate(former.member)
    dead, taken = Member(6, 111), Member(6, 222)

    def change(leader: Process, configuration: Configuration) -> None:
        leader.raft.propose_configuration(ConfigurationChange(configuration), leader.now())
        network.flush(leader)

    change(former, with_learner(former.raft.configuration, dead))
    assert network.run(5 * S, partial(led_by_another, network, former))
    leader = network.leader()
    assert leader is not None
    network.start(taken, BLANK)
    network.cut |= {(former.member, taken), (taken, former.member)}
    change(leader, with_learner(leader.raft.configuration, taken))
    network.run(2 * S)
    change(leader, swapping(leader.raft.configuration, gone, taken))
    network.run(2 * S)
    assert leader.raft.transfer(taken, leader.now()) is None
    network.flush(leader)
    assert network.run(5 * S, lambda: network.processes[taken].raft.own_term_committed)
    network.heal()
    assert network.run(5 * S, lambda: former.raft.leader == taken)
