"""The in-memory log.

Invariants: indexes are consecutive from `base_index + 1` to `last_index`. Terms and timestamps never decrease, and
no term is below `base_term`. `_ends[i]` is the cumulative size through `_entries[i]`, from an origin that
compaction does not move. The size of any range is thus one subtraction, and no separate counter can drift from the
log when the leader changes.
"""

from bisect import bisect_left, bisect_right
from operator import attrgetter
from typing import Final

from ticketing.server.raft.entry import Entry

ENTRY_OVERHEAD: Final = 192
"""Roughly CPython's memory per entry, counted so that byte limits also limit memory."""

_term_of = attrgetter("term")


class Log:
    """A list of entries. Conflicts truncate its tail, and compaction drops its head."""

    __slots__ = (
        "_base_end",
        "_ends",
        "_entries",
        "base_index",
        "base_term",
        "last_index",
        "last_stamp_ns",
        "size",
    )

    def __init__(self, base_index: int, base_term: int) -> None:
        self.base_index = base_index
        """The last compacted index."""
        self.base_term = base_term
        self.last_index = base_index
        self.last_stamp_ns: int | None = None
        """The last entry's timestamp, or None if there are no entries."""
        self.size = 0
        """The size of all entries."""
        self._entries: list[Entry] = []
        self._ends: list[int] = []
        self._base_end = 0

    @property
    def last_term(self) -> int:
        """Term of the last entry, or of the base."""
        return self._entries[-1].term if self._entries else self.base_term

    def term_at(self, index: int) -> int:
        """Return the term at an index from the base to the last entry, inclusive."""
        position = index - self.base_index - 1
        if position < 0:
            assert position == -1, (index, self.base_index)
            return self.base_term
        return self._entries[position].term

    def entries(self, first: int, last: int) -> list[Entry]:
        """Return the entries from `first` to `last`, inclusive."""
        offset = self.base_index + 1
        assert first >= offset, (first, offset)
        assert last <= self.last_index, (last, self.last_index)
        return self._entries[first - offset : last - offset + 1]

    def append(self, entry: Entry) -> None:
        """Append the next entry."""
        assert entry.index == self.last_index + 1, (entry, self.last_index)
        entries, ends = self._entries, self._ends
        if entries:
            assert entry.term >= entries[-1].term, (entry, entries[-1].term)
            end = ends[-1]
        else:
            assert entry.term >= self.base_term, (entry, self.base_term)
            end = self._base_end
        ends.append(end + len(entry.data) + ENTRY_OVERHEAD)
        entries.append(entry)
        self.last_index = entry.index
        self.last_stamp_ns = entry.stamp_ns
        self.size = ends[-1] - self._base_end

    def truncate(self, first: int) -> None:
        """Drop the entry at `first` and all later ones."""
        assert self.base_index < first <= self.last_index, (self.base_index, first, self.last_index)
        position = first - self.base_index - 1
        del self._entries[position:]
        del self._ends[position:]
        self.last_index = first - 1
        self._shrunk()

    def compact(self, index: int) -> None:
        """Drop all entries through `index`, which becomes the base."""
        assert self.base_index <= index <= self.last_index, (self.base_index, index, self.last_index)
        count = index - self.base_index
        if count == 0:
            return
        self.base_term = self._entries[count - 1].term
        self._base_end = self._ends[count - 1]
        self.base_index = index
        del self._entries[:count]
        del self._ends[:count]
        self._shrunk()

    def reset(self, index: int, term: int) -> None:
        """Replace the whole log with a snapshot's base."""
        self._entries.clear()
        self._ends.clear()
        self._base_end = 0
        self.base_index = self.last_index = index
        self.base_term = term
        self._shrunk()

    def _shrunk(self) -> None:
        self.last_stamp_ns = self._entries[-1].stamp_ns if self._entries else None
        self.size = self.bytes_between(self.base_index, self.last_index)

    def contains(self, index: int, term: int) -> bool:
        """Return whether the entry or base at `index` exists and has this term."""
        return self.base_index <= index <= self.last_index and self.term_at(index) == term

    def last_of_term(self, index: int, term: int) -> int:
        """Return the last index up to `index` whose term is at most `term`, but never one before the base."""
        position = min(index, self.last_index) - self.base_index
        if position <= 0:
            return self.base_index
        return self.base_index + bisect_right(self._entries, term, 0, position, key=_term_of)

    def bytes_between(self, after: int, upto: int) -> int:
        """Return the size of the entries in (after, upto]. Compacted entries count as zero."""
        ends, first = self._ends, self.base_index + 1
        end = ends[upto - first] if upto >= first else self._base_end
        return end - (ends[after - first] if after >= first else self._base_end)

    def last_fitting(self, first: int, limit: int) -> int:
        """Return the last index of a range from `first` that fits `limit` bytes, or `first - 1` if none fits."""
        position = first - self.base_index - 1
        return self.base_index + bisect_right(self._ends, self._end(first - 1) + limit, position)

    def base_keeping(self, upto: int, keep_bytes: int) -> int:
        """Return the lowest base that leaves at most `keep_bytes` of entries through `upto`."""
        target = self._end(upto) - keep_bytes
        if target <= self._base_end:
            return self.base_index
        return self.base_index + bisect_left(self._ends, target) + 1

    def _end(self, index: int) -> int:
        position = index - self.base_index - 1
        return self._ends[position] if position >= 0 else self._base_end
