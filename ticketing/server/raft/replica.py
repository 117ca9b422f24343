"""The state of every role: term, vote, log and commit index (thesis, figure 3.1)."""

import random
from typing import Any, Final

from ticketing.common.units import RATE_PER_MILLE
from ticketing.server.raft.configurations import Configurations
from ticketing.server.raft.entry import Entry
from ticketing.server.raft.log import Log
from ticketing.server.raft.membership import check_configuration
from ticketing.server.raft.messages import (
    AppendEntries,
    AppendRefusal,
    AppendReply,
    LogTail,
    Message,
    WireEntry,
    decode_change,
)
from ticketing.server.raft.types import Base, EntryKind, Member, RaftSettings, SavedEntry, SavedLog

_CONFIGURATION: Final = EntryKind.CONFIGURATION

APPLY_SLICE_BYTES: Final = 64 * 1024
"""A new leader can commit megabytes at once, so committed entries are output in slices of this size."""


class UnsupportedEntryError(Exception):
    """The leader sent an entry kind that this version does not know. The node must stop."""


class Replica:
    """Invariants: base ≤ applied ≤ commit ≤ last. The term never decreases, and each term has at most one vote."""

    __slots__ = (
        "applied_index",
        "commit_index",
        "configurations",
        "followed_term",
        "log",
        "me",
        "outbox",
        "rng",
        "settings",
        "term",
        "vote",
    )

    def __init__(
        self,
        me: Member,
        base: Base,
        settings: RaftSettings,
        rng: random.Random,
        term: int,
        vote: Member | None,
    ) -> None:
        assert term >= base.term, (term, base.term)
        self.me = me
        self.settings = settings
        self.rng = rng
        self.term = term
        self.vote = vote
        self.followed_term = term
        """No leader of a later term has an acknowledgement from this member."""
        self.log = Log(base.index, base.term)
        self.configurations = Configurations(base.index, base.configuration)
        self.commit_index = base.index
        self.applied_index = base.index
        """The last index output for applying."""
        self.outbox: list[tuple[Member, Message]] = []

    def send(self, member: Member, message: Message) -> None:
        """Queue a message, preserving order."""
        self.outbox.append((member, message))

    def raise_term(self, term: int) -> None:
        """Enter a higher term and clear the vote."""
        assert term > self.term, (term, self.term)
        self.term = term
        self.vote = None

    def draw(self, above_ns: int, at_most_ns: int) -> int:
        """Return a uniformly random duration in (above, at_most]."""
        return above_ns + 1 + int(self.rng.random() * (at_most_ns - above_ns))

    def is_behind(self, last_index: int, last_term: int) -> bool:
        """Return whether a log with this last entry is less up to date than ours (thesis 3.6.1)."""
        log = self.log
        mine = log.last_term
        return last_term < mine or (last_term == mine and last_index < log.last_index)

    def uncommitted_bytes(self) -> int:
        """Return the size of all uncommitted entries, including those of earlier terms."""
        return self.log.bytes_between(self.commit_index, self.log.last_index)

    def append_own(self, kind: EntryKind, data: bytes, now_ns: int, decoded: Any) -> Entry:
        """Append an entry as the leader."""
        log = self.log
        stamp = log.last_stamp_ns
        if stamp is None or stamp < now_ns:
            stamp = now_ns
        entry = Entry(log.last_index + 1, self.term, int(kind), data, stamp, decoded)
        log.append(entry)
        if kind is _CONFIGURATION:
            self.configurations.append(entry.index, decoded.configuration)
        return entry

    def accept(self, message: AppendEntries, now_ns: int) -> AppendReply | AppendRefusal:
        """Apply receiver rules 2-5 of AppendEntries (thesis 3.5). The caller has checked the term."""
        log = self.log
        entries = message.entries
        previous = message.prev_index
        self.followed_term = self.term
        if previous < self.commit_index:
            # Every later leader has our committed entries, so skip them. They may also be compacted already.
            known = self.commit_index - previous
            if known >= len(entries):
                return AppendReply(self.term, message.round, self.commit_index, log.last_index)
            entries = entries[known:]
            previous = self.commit_index
        elif not log.contains(previous, message.prev_term):
            hint = log.last_of_term(previous, message.prev_term)
            return AppendRefusal(self.term, message.round, previous, log.last_index, hint, log.term_at(hint))
        match = previous + len(entries)
        if entries:
            self._store(previous, entries, now_ns)
        commit = min(match, message.commit)
        if commit > self.commit_index:
            self.commit_index = commit
        return AppendReply(self.term, message.round, match, log.last_index)

    def wire_entries(self, first: int, last: int, now_ns: int) -> list[WireEntry]:
        """Return the entries from `first` to `last` with their ages."""
        entries = []
        for entry in self.log.entries(first, last):
            # A timestamp can be later than `now_ns`. Age 0 is always safe, since it can only lengthen a lease.
            age_us = (now_ns - entry.stamp_ns) // 1000 if now_ns > entry.stamp_ns else 0
            entries.append(WireEntry(entry.term, entry.kind, entry.data, age_us))
        return entries

    def tail_after(self, index: int, term: int, now_ns: int) -> LogTail | None:
        """Return one message's worth of the entries that a log with this last entry lacks, or None.

        If that log has diverged, they begin with our first entry of a later term. See `extend` for when that helps.
        """
        log = self.log
        if not log.contains(index, term):
            common = log.last_of_term(index, term)
            if common >= index or log.term_at(common) > term:
                return None
            index, term = common, log.term_at(common)
        if index >= log.last_index:
            return None
        last = max(index + 1, log.last_fitting(index + 1, self.settings.message_bytes_max))
        return LogTail(index, term, self.wire_entries(index + 1, last, now_ns))

    def extend(self, tail: LogTail, now_ns: int) -> None:
        """Append another member's entries if they follow one of ours.

        By log matching (thesis 3.5), the log is then still a prefix of some leader's. A tail may truncate unless we
        have followed a later leader than that of its last entry, because that one could have sent it. An older tail
        could remove entries that we have acknowledged.
        """
        log, previous, entries = self.log, tail.prev_index, tail.entries
        if not entries or previous < self.commit_index or not log.contains(previous, tail.prev_term):
            return
        if previous == log.last_index or entries[-1].term >= max(self.followed_term, log.last_term):
            self._store(previous, entries, now_ns)
            # No leader proposes a change before the previous one is committed, so at most one stays open.
            self.commit_index = max(self.commit_index, self.configurations.previous_index)

    def _store(self, previous: int, entries: list[WireEntry], now_ns: int) -> None:
        """Append the missing `entries` after index `previous`, truncating any conflicting suffix."""
        log = self.log
        fresh = 0
        if previous < log.last_index:
            for entry in entries:
                index = previous + 1 + fresh
                if index > log.last_index:
                    break
                if log.term_at(index) != entry.term:
                    assert index > self.commit_index, (self.me, index, self.commit_index, entry.term)
                    log.truncate(index)
                    self.configurations.truncate(index)
                    break
                fresh += 1
            if fresh:
                # Existing entries keep their timestamps, because the earlier receipt is the tighter bound.
                entries = entries[fresh:]
        floor = log.last_stamp_ns
        index = previous + fresh
        for entry in entries:
            index += 1
            # The age was measured before sending, and clock rates differ by at most 0.2 %. Going back by 0.998 of
            # it (998 ns per microsecond) therefore never passes the sender's timestamp.
            stamp = now_ns - entry.age_us * RATE_PER_MILLE
            if floor is not None and stamp < floor:
                stamp = floor
            floor = stamp
            self._append_received(index, entry, stamp)

    def _append_received(self, index: int, entry: WireEntry, stamp_ns: int) -> None:
        kind = entry.kind
        if kind == 2:
            change = decode_change(entry.data)
            check_configuration(change.configuration)
            self.log.append(Entry(index, entry.term, kind, entry.data, stamp_ns, change))
            self.configurations.append(index, change.configuration)
            return
        if kind > 2:
            raise UnsupportedEntryError(f"entry {index} of term {entry.term} has unknown kind {kind}")
        self.log.append(Entry(index, entry.term, kind, entry.data, stamp_ns))

    def take_committed(self) -> list[Entry]:
        """Return the next committed entries: up to `APPLY_SLICE_BYTES`, but at least one."""
        first, last = self.applied_index + 1, self.commit_index
        if first < last:
            last = max(first, min(last, self.log.last_fitting(first, APPLY_SLICE_BYTES)))
        self.applied_index = last
        return self.log.entries(first, last)

    def base_at_applied(self) -> Base:
        """Return the snapshot base at the applied index."""
        index = self.applied_index
        return Base(index, self.log.term_at(index), self.configurations.at(index))

    def save(self) -> SavedLog:
        """Return the state to resume from. It includes applied entries, so that a lagging member needs no snapshot."""
        log = self.log
        first = log.base_keeping(self.applied_index, self.settings.log_keep_bytes)
        base = Base(first, log.term_at(first), self.configurations.at(first))
        kept = log.entries(first + 1, log.last_index)
        entries = [SavedEntry(entry.term, entry.kind, entry.data, entry.stamp_ns) for entry in kept]
        return SavedLog(self.term, self.vote, base, entries, self.applied_index, self.commit_index)

    def load(self, saved: SavedLog) -> None:
        """Append saved entries to a log that consists of their base."""
        for index, entry in enumerate(saved.entries, saved.base.index + 1):
            self._append_received(index, WireEntry(entry.term, entry.kind, entry.data, 0), entry.stamp_ns)
        self.applied_index, self.commit_index = saved.applied_index, saved.commit_index

    def restore(self, base: Base) -> bool:
        """Adopt a snapshot's base. Return False if it is not beyond the commit index."""
        if base.index <= self.commit_index:
            return False
        if self.log.contains(base.index, base.term):
            self.log.compact(base.index)
            self.configurations.rebase(base.index, base.configuration)
        else:
            self.log.reset(base.index, base.term)
            self.configurations.reset(base.index, base.configuration)
        self.commit_index = self.applied_index = base.index
        return True
