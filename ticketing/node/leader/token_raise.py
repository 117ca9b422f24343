"""Raise the fencing tokens to the wall clock's value after a resume. See docs/internals/resuming.md#fencing-tokens.

Invariant: after an outage, a resumed leader grants no fencing token that a reverted disk can have forgotten.
"""

from __future__ import annotations

from ticketing.locks.codec import encode_commands
from ticketing.locks.commands import LockCommand, RaiseTokens
from ticketing.node.bootstrap.records import DomainRecords
from ticketing.node.state import features
from ticketing.node.state.initial import clock_token
from ticketing.node.state.local import MemberState
from ticketing.units import MS


class TokenRaise:
    """One leader term's raise: wait for agreeing clocks, commit the command, and sync a mark above the new value."""

    def __init__(self, member: MemberState, records: DomainRecords) -> None:
        self._member, self._records = member, records
        self._floor = 0
        self.pending = member.state.table.next_token < member.token_floor
        """The leader must grant nothing."""

    @property
    def level_in_flight(self) -> int:
        """The feature level that a joining process needs in order to apply the log."""
        return features.RAISE_TOKENS if self._member.state.table.next_token < self._floor else 0

    def step(self, now_ns: int, wall_ns: int, level: int, *, clocks_agree: bool) -> bool:
        """Advance a pending raise, and return whether it is under way. `level` is what all members support."""
        member, next_token = self._member, self._member.state.table.next_token
        if not self._floor:
            if level < features.RAISE_TOKENS or next_token >= member.token_floor:
                self.pending = False
            elif clocks_agree:  # One wrong clock must not date the tokens ahead for good.
                floor = clock_token(wall_ns // MS)
                commands: list[LockCommand] = [RaiseTokens(floor)]
                if member.raft.propose(encode_commands(commands), now_ns, decoded=commands, reserved=True):
                    self._floor = floor
        elif next_token >= self._floor:
            member.token_floor = 0
            self._records.reserve_tokens(next_token)
            self.pending = next_token >= self._records.stored_mark
        return self.pending and bool(self._floor)
