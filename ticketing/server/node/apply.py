"""Apply committed log entries and notify the parts that depend on them."""

from collections.abc import Callable
from typing import Final

import msgspec

from ticketing.common.native import mypyc_attr
from ticketing.server.locks.codec import UnknownEntry
from ticketing.server.node.events import EventLog
from ticketing.server.node.leader.state import ServingLeader
from ticketing.server.node.management.activity import Activity
from ticketing.server.node.management.commands import audit_revocations
from ticketing.server.node.shell import Shell
from ticketing.server.node.state.checksums import Checksums
from ticketing.server.node.state.local import MemberState
from ticketing.server.raft.entry import Entry
from ticketing.server.raft.types import EntryKind

FILE_ENDS_FROM: Final = 256
"""File the ended grants once this many are queued. By the next housekeeping, they would have left the CPU's cache."""


@mypyc_attr(allow_interpreted_subclasses=True)
class Applier:
    """Runs the state machine."""

    def __init__(
        self,
        shell: Shell,
        events: EventLog,
        activity: Activity,
        checksums: Checksums,
        on_configuration: Callable[[MemberState, int], None],
    ) -> None:
        self._shell = shell
        self._events = events
        self._activity = activity
        self._checksums = checksums
        self._on_configuration = on_configuration

    def apply(
        self, member: MemberState, leader: ServingLeader | None, entries: list[Entry], now_ns: int
    ) -> bool:
        """Apply entries in order. Return whether any of them was not a batch of lock commands."""
        state, other = member.state, False
        table = state.table
        for entry in entries:
            decoded = entry.decoded is not None
            try:
                applied = state.apply(entry)
            except (UnknownEntry, msgspec.DecodeError) as error:
                # Skipping the entry would make this replica diverge.
                self._shell.stop(1, f"log entry {entry.index} cannot be applied: {error}; upgrade this node")
                raise
            if applied is not None:
                if table.revocations:
                    self._activity.note_revocations(table.revocations)
                    audit_revocations(table, self._shell, self._events)
                if leader is not None:
                    leader.applied(*applied, now_ns, mine=decoded and entry.term == leader.term)
            else:
                other = True
                if entry.kind == EntryKind.CONFIGURATION:
                    self._on_configuration(member, now_ns)
            if entry.index >= self._checksums.next_index:
                self._checksums.applied(state)
        if len(table.ended) >= FILE_ENDS_FROM:
            self._activity.file_ends(table, now_ns, leading=leader is not None)
        return other
