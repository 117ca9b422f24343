"""Raise the fencing tokens to the wall clock's value after a resume. See design/resuming.md#fencing-tokens.

Invariant: after an outage, a resumed leader grants no fencing token that a reverted disk can have forgotten.
Invariant: a leader proposes a raise only after it has synced a mark above it.
"""

from ticketing.common.units import MS
from ticketing.server.locks.codec import encode_commands
from ticketing.server.locks.commands import LockCommand, RaiseTokens
from ticketing.server.node.bootstrap.records import DomainRecords
from ticketing.server.node.state.initial import clock_token
from ticketing.server.node.state.local import MemberState


class TokenRaise:
    """One leader term's raise: wait for agreeing clocks, sync a mark above their value, and commit the command."""

    def __init__(self, member: MemberState, records: DomainRecords) -> None:
        self._member, self._records = member, records
        self.floor = 0
        """The value to raise the tokens to, once it is chosen. The mark must stay above it."""
        self._proposed = False
        self.pending = member.state.table.next_token < member.token_floor
        """The leader must grant nothing."""

    def step(self, now_ns: int, wall_ns: int, *, clocks_agree: bool) -> bool:
        """Advance a pending raise, and return whether it is under way."""
        member, next_token = self._member, self._member.state.table.next_token
        if self._proposed:
            self.pending = next_token < self.floor
        elif next_token >= member.token_floor:
            self.pending = False
        elif clocks_agree:  # One wrong clock must not date the tokens ahead for good.
            self.floor = self.floor or max(next_token, clock_token(wall_ns // MS))
            self._records.reserve_tokens(self.floor)
            if self.floor < self._records.stored_mark:
                commands: list[LockCommand] = [RaiseTokens(self.floor)]
                data = encode_commands(commands)
                self._proposed = bool(member.raft.propose(data, now_ns, decoded=commands, reserved=True))
        if not self.pending:
            member.token_floor = self.floor = 0
        return self.pending and (self._proposed or clocks_agree)
