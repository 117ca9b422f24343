"""An impossible message changes nothing at its receiver and breaks no invariant."""

from collections.abc import Callable

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.server.raft.driver import THREE, A, B, C, Driver, change, commands, leader
from ticketing.server.raft.messages import (
    AppendEntries,
    AppendRefusal,
    AppendReply,
    LogTail,
    Message,
    PreVoteAnswer,
    PreVoteRequest,
    StaleTerm,
    TimeoutNow,
    VoteAnswer,
    VoteRequest,
    WireEntry,
    encode,
)
from ticketing.server.raft.replica import UnsupportedEntryError
from ticketing.server.raft.types import Base, Configuration, Member
from ticketing.server.raft.validation import NUMBER_MAX, TERMS_AHEAD_MAX, InvalidMessageError, check_base

LAST = (1 << 64) - 1


def follower() -> Driver:
    """Has three entries of terms 2, 2 and 3, all but the last committed."""
    driver = Driver()
    driver.append(B, 3, (1, 1), commands(2, 2, 3), commit=3)
    return driver


@pytest.mark.parametrize(
    ("make", "message"),
    [
        (follower, StaleTerm(3 + TERMS_AHEAD_MAX + 1)),
        (follower, TimeoutNow(LAST)),
        (follower, VoteRequest(LAST, 4, 3, transfer=True)),
        (follower, PreVoteAnswer(LAST, 7, granted=False)),
        (follower, PreVoteAnswer(3, 4, False, LogTail(4, 3, commands(2)))),
        (follower, PreVoteAnswer(3, 4, False, LogTail(4, 3, commands(4)))),
        (follower, AppendEntries(3, 9, 4, 3, 4, commands(2))),
        (follower, AppendEntries(3, 9, 4, 3, 4, commands(4))),
        (follower, AppendEntries(3, 9, 4, 9, 4, [])),
        (follower, AppendEntries(3, 9, 1, 1, 4, commands(1, 1, 1))),
        (follower, AppendEntries(3, 9, NUMBER_MAX, 3, 4, [])),
        (follower, AppendEntries(3, LAST, 4, 3, 4, [])),
        (follower, AppendEntries(3, 9, 4, 3, 4, [change(3, Configuration(()))])),
        (follower, AppendEntries(3, 9, 4, 3, 4, [change(3, Configuration((A, B, Member(2, 7))))])),
        (leader, AppendReply(2, 1, 3, 3)),
        (leader, AppendReply(2, 99, 2, 2)),
        (leader, AppendRefusal(2, 1, 3, 2, 1, 1)),
    ],
    ids=lambda value: value.__name__ if callable(value) else repr(value),
)
def test_impossible_message_changes_nothing(make: Callable[[], Driver], message: Message) -> None:
    driver = make()
    before = (
        driver.raft.reported_state(),
        driver.log(),
        driver.raft.role,
        driver.raft.configuration,
        driver.raft.commit_index,
    )
    with pytest.raises(InvalidMessageError):
        driver.raft.step(B, message, driver.now)
    after = (
        driver.raft.reported_state(),
        driver.log(),
        driver.raft.role,
        driver.raft.configuration,
        driver.raft.commit_index,
    )
    assert after == before
    assert driver.flush() == []


def test_deposed_leader_with_a_conflicting_log_gets_stale_term() -> None:
    driver = Driver()
    driver.append(B, 3, (1, 1), commands(2, 2, 3), commit=4)
    driver.flush()
    driver.raft.step(C, AppendEntries(2, 9, 1, 1, 1, commands(2, 2, 2, 2)), driver.now)
    assert [(member, message) for member, message in driver.flush()] == [(C, StaleTerm(3))]
    assert driver.raft.commit_index == 4


def test_a_term_far_ahead_can_still_be_followed_by_elections() -> None:
    driver = Driver()
    driver.receive(B, StaleTerm(1 + TERMS_AHEAD_MAX))
    assert driver.raft.term == 1 + TERMS_AHEAD_MAX
    driver.become_leader()
    assert driver.raft.term == 2 + TERMS_AHEAD_MAX


@pytest.mark.parametrize(
    "base",
    [Base(0, 1, THREE), Base(NUMBER_MAX, 1, THREE), Base(5, LAST, THREE), Base(5, 1, Configuration(()))],
)
def test_impossible_snapshot_is_refused(base: Base) -> None:
    with pytest.raises(InvalidMessageError):
        check_base(3, base)


numbers = st.one_of(
    st.integers(0, 6), st.sampled_from([TERMS_AHEAD_MAX, NUMBER_MAX - 1, NUMBER_MAX, 2**63, LAST])
)
entries = st.lists(
    st.one_of(
        st.builds(WireEntry, numbers, st.integers(0, 2), st.binary(max_size=4), numbers),
        st.builds(change, numbers, st.sampled_from([THREE, Configuration((A, C)), Configuration(())])),
    ),
    max_size=4,
)
messages = st.one_of(
    st.builds(PreVoteRequest, numbers, numbers, numbers),
    st.builds(PreVoteAnswer, numbers, numbers, st.booleans()),
    st.builds(VoteRequest, numbers, numbers, numbers, st.booleans()),
    st.builds(VoteAnswer, numbers, st.booleans()),
    st.builds(AppendEntries, numbers, numbers, numbers, numbers, numbers, entries),
    st.builds(AppendReply, numbers, numbers, numbers, numbers),
    st.builds(AppendRefusal, numbers, numbers, numbers, numbers, numbers, numbers),
    st.builds(TimeoutNow, numbers),
    st.builds(StaleTerm, numbers),
)


@pytest.mark.costly
@given(st.booleans(), st.lists(st.tuples(st.sampled_from([B, C]), messages), max_size=12))
@settings(max_examples=400, deadline=None)
def test_receiver_survives_any_message(leads: bool, said: list[tuple[Member, Message]]) -> None:
    """The exception is a second leader in one term, which stops the receiver."""
    driver = leader() if leads else follower()
    for sender, message in said:
        try:
            driver.raft.step(sender, message, driver.now)
        except InvalidMessageError:
            continue
        except UnsupportedEntryError:
            return
        except AssertionError as error:
            if "lead term" in str(error) or (
                isinstance(message, AppendEntries) and driver.raft.leader != sender
            ):
                return
            raise
        for _member, answer in driver.raft.take_output(driver.now).messages:
            encode(answer)
    for _ in range(4):
        driver.now = max(driver.now, driver.raft.next_deadline_ns)
        driver.raft.tick(driver.now)
        for _member, answer in driver.raft.take_output(driver.now).messages:
            encode(answer)
