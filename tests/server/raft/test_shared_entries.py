"""A voter whose newer log blocks elections shares its entries with the pre-candidate.

Invariant: the receiver never follows the sender, and truncates only as the last leader that it followed, or a later
one, could ask. It commits only what a later configuration proves to be committed.
"""

import pytest

from tests.server.raft.driver import FIVE, THREE, A, B, C, D, Driver, E, commands, leader
from ticketing.common.units import MS
from ticketing.server.raft.election import CAMPAIGN_STAGGER_NS, FUTILE_CAMPAIGNS
from ticketing.server.raft.membership import with_learner
from ticketing.server.raft.messages import (
    LogTail,
    PreVoteAnswer,
    PreVoteRequest,
    WireEntry,
    encode_change,
)
from ticketing.server.raft.types import ConfigurationChange, EntryKind, RaftSettings


def orphan(me, count, *, campaigns=1, configuration=FIVE, settings=None):
    """Return a member that got `count` entries from C, and has campaigned in vain since."""
    driver = Driver(me, configuration, settings)
    driver.append(C, 2, (1, 1), commands(*[2] * count))
    for _ in range(campaigns):
        driver.time_out()
    return driver


def ask(sender, candidate):
    raft = candidate.raft
    return sender.exchange(raft.me, PreVoteRequest(raft.term, raft.last_index, raft.last_term))


def test_pre_candidate_appends_what_it_lacks_and_then_gets_the_pre_vote():
    ahead, behind = orphan(A, 4, campaigns=FUTILE_CAMPAIGNS), orphan(B, 1)
    refusal = ask(ahead, behind)
    assert not refusal.granted
    behind.receive(A, refusal)
    assert behind.log() == ahead.log()
    assert (behind.raft.commit_index, behind.raft.leader, behind.raft.term) == (1, None, 2)
    assert ask(ahead, behind).granted


def test_long_tail_arrives_in_bounded_messages():
    settings = RaftSettings(message_bytes_max=1)
    ahead, behind = orphan(A, 4, campaigns=FUTILE_CAMPAIGNS, settings=settings), orphan(B, 1)
    for length in (2, 3, 4):
        behind.receive(A, ask(ahead, behind))
        assert len(behind.log()) == length


@pytest.mark.parametrize("refusers", [[], [C, D, E]])
def test_only_a_round_that_changed_the_log_is_repeated_at_once_even_if_it_is_lost(refusers):
    behind = orphan(B, 1)
    for is_new in (True, False):
        behind.receive(A, PreVoteAnswer(2, 3, False, LogTail(2, 2, commands(2))))
        for refuser in refusers:
            behind.receive(refuser, PreVoteAnswer(2, 3, False))
        assert (behind.raft._election.deadline_ns <= behind.now + CAMPAIGN_STAGGER_NS) == is_new
        behind.time_out()


def test_late_refusals_from_distant_voters_do_not_end_the_next_round():
    behind = orphan(B, 1)
    first = PreVoteAnswer(2, 3, False, LogTail(2, 2, commands(2)))
    behind.receive(A, first)
    behind.time_out()
    for distant in (C, D, E):
        behind.receive(distant, first)
    behind.receive(A, PreVoteAnswer(2, 3, False, LogTail(3, 2, commands(2))))
    assert behind.raft.last_index == 4
    assert behind.raft._election.deadline_ns <= behind.now + CAMPAIGN_STAGGER_NS


def test_shared_entries_keep_their_age():
    ahead, behind = orphan(A, 2, campaigns=FUTILE_CAMPAIGNS), orphan(B, 1)
    behind.now = ahead.now
    behind.receive(A, ask(ahead, behind))
    late_ns = behind.raft._replica.log.last_stamp_ns - ahead.raft._replica.log.last_stamp_ns
    assert 0 <= late_ns < 10 * MS


@pytest.mark.parametrize(("configuration", "campaigns"), [(THREE, 9), (FIVE, FUTILE_CAMPAIGNS - 1)])
def test_member_that_may_still_win_shares_nothing(configuration, campaigns):
    ahead = orphan(A, 4, campaigns=campaigns, configuration=configuration)
    assert ask(ahead, orphan(B, 1, configuration=configuration)) == PreVoteAnswer(2, 3, granted=False)


def diverged(term):
    """Return a pre-candidate in `term` with three entries of term 2."""
    behind = orphan(B, 3)
    behind.receive(A, PreVoteAnswer(term, 3, granted=False))
    behind.time_out()
    return behind


@pytest.mark.parametrize("term", [3, 4])  # Nobody has won term 4.
def test_entries_of_a_later_leader_replace_those_that_have_diverged(term):
    ahead, behind = Driver(A, FIVE), diverged(term)
    ahead.append(C, 3, (1, 1), commands(2, 3))
    ahead.receive(C, PreVoteAnswer(term, 3, granted=False))
    for _ in range(FUTILE_CAMPAIGNS):
        ahead.time_out()
    behind.receive(A, ask(ahead, behind))
    assert (behind.log(), behind.raft.commit_index, behind.raft.leader) == ([(2, 2), (3, 3)], 1, None)
    assert ask(ahead, behind).granted


def test_entries_of_an_earlier_leader_replace_nothing():
    """The leader of term 4 has the receiver's entries, and an acknowledgement for them."""
    behind = orphan(B, 3)
    behind.append(C, 4, (4, 2))
    behind.time_out()
    before = behind.log()
    behind.receive(A, PreVoteAnswer(4, 5, False, LogTail(2, 2, commands(3))))
    assert behind.log() == before


def test_shared_entries_are_not_replaced_by_older_ones():
    behind = diverged(5)
    behind.receive(A, PreVoteAnswer(5, 6, False, LogTail(2, 2, commands(4))))
    behind.receive(C, PreVoteAnswer(5, 6, False, LogTail(2, 2, commands(3))))
    assert behind.log() == [(2, 2), (3, 4)]


@pytest.mark.parametrize("previous", [(0, 0), (4, 2), (3, 1)])
def test_tail_that_follows_no_entry_since_the_commit_is_ignored(previous):
    behind = orphan(B, 2)
    before = behind.log()
    behind.receive(A, PreVoteAnswer(2, 3, False, LogTail(*previous, commands(2, 2))))
    assert behind.log() == before


def test_shared_configurations_leave_only_the_newest_uncommitted():
    behind = orphan(B, 1)
    change = WireEntry(2, EntryKind.CONFIGURATION, encode_change(ConfigurationChange(FIVE, b"")), 0)
    behind.receive(A, PreVoteAnswer(2, 3, False, LogTail(2, 2, [change, *commands(2)])))
    assert behind.raft.commit_index == 1
    behind.receive(A, PreVoteAnswer(2, 3, False, LogTail(4, 2, [change])))
    assert (behind.raft.commit_index, behind.raft.last_index) == (3, 5)


def test_member_that_has_found_a_leader_ignores_a_late_tail():
    behind = orphan(B, 1)
    behind.append(C, 2, (2, 2))
    behind.receive(A, PreVoteAnswer(2, 3, False, LogTail(2, 2, commands(2))))
    assert behind.log() == [(2, 2)]


def test_electable_voter_needs_the_terms_first_entry_and_the_committed_configuration():
    assert Driver().raft.electable_from() == 0
    driver = leader()
    index = driver.raft.propose_configuration(ConfigurationChange(with_learner(THREE, D)), driver.now)
    assert driver.raft.electable_from() == index - 1
    driver.acknowledge(B)
    assert driver.raft.electable_from() == index
