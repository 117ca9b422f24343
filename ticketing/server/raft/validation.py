"""Rejects messages that no correct member could have sent, before they change any state.

Raft does not tolerate Byzantine members, and these checks do not change that. They contain the damage: an
impossible message closes its sender's link, instead of breaking an invariant and crashing this process too.
"""

from typing import Final

from ticketing.server.raft.membership import check_configuration
from ticketing.server.raft.messages import (
    AppendEntries,
    AppendRefusal,
    AppendReply,
    Message,
    PreVoteAnswer,
    WireEntry,
)
from ticketing.server.raft.quorum import EVERYTHING
from ticketing.server.raft.replica import Replica
from ticketing.server.raft.replication import Replication
from ticketing.server.raft.types import Base, InvalidMessageError

TERMS_AHEAD_MAX = 1 << 32
"""The largest accepted jump in term, more than 50 years of elections.

Without a limit, one message could push every member to the highest encodable term and prevent all further
elections.
"""
NUMBER_MAX: Final = EVERYTHING
"""The limit for indexes and rounds, which leaves room to encode their successors."""


def check_message(replica: Replica, replication: Replication | None, message: Message) -> None:
    """Raise `InvalidMessageError` for an impossible message. `replication` is given only on the leader.

    Two leaders in one term are not handled here. Either could be right, so a member that sees both stops.
    """
    if message.term > replica.term:
        _check_term(replica.term, message.term)
    if type(message) is AppendEntries:
        _check_append(replica, message)
    elif type(message) is PreVoteAnswer and message.tail is not None:
        _check_terms(message.tail.prev_term, message.tail.entries, message.term)
    elif replication is None or message.term != replica.term:
        return
    elif type(message) is AppendReply or type(message) is AppendRefusal:
        _check_response(replica.log.last_index, replication.round, message)


def check_base(term: int, base: Base) -> None:
    """Raise `InvalidMessageError` for an impossible snapshot base. `term` is the receiver's term."""
    _check_term(term, base.term)
    if not 0 < base.index < NUMBER_MAX:
        raise InvalidMessageError(f"a snapshot at index {base.index}")
    check_configuration(base.configuration)


def _check_term(own: int, received: int) -> None:
    if received > own + TERMS_AHEAD_MAX:
        raise InvalidMessageError(f"term {received} is too far ahead of this member's term {own}")


def _check_append(replica: Replica, message: AppendEntries) -> None:
    last = message.prev_index + len(message.entries)
    if last >= NUMBER_MAX or message.round >= NUMBER_MAX:
        raise InvalidMessageError(f"entries up to index {last} in round {message.round}")
    _check_terms(message.prev_term, message.entries, message.term)
    commit = replica.commit_index
    if message.term >= replica.term and message.prev_index < commit < last:
        # Entries through our commit index are skipped, so check the one after them. A deposed leader's log may
        # legitimately differ here, and gets StaleTerm instead.
        following = message.entries[commit - message.prev_index]
        known = replica.log.term_at(commit)
        if following.term < known:
            raise InvalidMessageError(
                f"an entry of term {following.term} after the committed one of term {known}"
            )


def _check_terms(term: int, entries: list[WireEntry], sender_term: int) -> None:
    """Check the entries that follow one of `term`."""
    for entry in entries:
        if entry.term < term:
            raise InvalidMessageError(f"an entry of term {entry.term} after one of term {term}")
        term = entry.term
    if term > sender_term:
        raise InvalidMessageError(f"an entry of term {term}, in term {sender_term}")


def _check_response(last_index: int, round_: int, message: AppendReply | AppendRefusal) -> None:
    if message.round > round_:
        raise InvalidMessageError(f"a response to round {message.round}, but the newest round is {round_}")
    reached = message.match if isinstance(message, AppendReply) else message.prev_index
    if reached > last_index:
        raise InvalidMessageError(f"a response for index {reached}, but the log ends at {last_index}")
