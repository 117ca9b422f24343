"""Group the history's rows by key or token name in bounded memory, by an external merge sort."""

import heapq
import os
import tempfile
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import batched, groupby, zip_longest
from operator import attrgetter
from typing import IO, Self

import msgspec

from ticketing.protocol.reports.models import HistoryEvent, Use

MEMORY_ROWS = 120_000
"""More rows than this go to a temporary file, as one sorted run."""
CHUNK_ROWS = 250
"""The merge keeps about this many rows of each run in memory."""


GAVE_UP, PAUSED, REFUSED = range(3)
"""Why calls got no grant: they gave up, they gave up because of a pause, or a quota refused them."""

type Failed = tuple[float, int, int]
"""A time, the number of calls that ended then without a grant, and why."""


class Chunk(msgspec.Struct, array_like=True, gc=False):
    """Some consecutive rows of one group."""

    name: str
    uses: list[Use]
    gave_up: list[Failed]


class Groups:
    """Collects rows. Its methods raise `OSError` if the temporary file cannot be written or read."""

    def __init__(self, *, by_token: bool = False) -> None:
        self._name_of = attrgetter("token_name" if by_token else "key")
        self._uses: defaultdict[str, list[Use]] = defaultdict(list)
        self._gave_up: defaultdict[str, list[Failed]] = defaultdict(list)
        self._rows = 0
        self._file: IO[bytes] | None = None
        self._runs: list[list[tuple[int, int]]] = []
        """The offset and the length of each frame of each run."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self._file:
            self._file.close()

    def add_uses(self, uses: Sequence[Use]) -> None:
        """Add grants. Each group keeps their order."""
        for name, same in groupby(uses, self._name_of):
            self._uses[name or ""] += same
        self._count(len(uses))

    def add_gave_up(self, events: Sequence[HistoryEvent], why: int = GAVE_UP) -> None:
        """Add calls that got no grant."""
        for event in events:
            self._gave_up[self._name_of(event) or ""].append((event.time_ms, event.calls or 1, why))
        self._count(len(events))

    def __iter__(self) -> Iterator[tuple[str, Iterator[Chunk]]]:
        """Yield each group's name and chunks, in the order of the names."""
        name_of = attrgetter("name")
        return groupby(heapq.merge(*map(self._read, self._runs), self._chunks(), key=name_of), name_of)

    def _chunks(self) -> Iterator[Chunk]:
        for name in sorted(self._uses.keys() | self._gave_up.keys()):
            uses, gave_up = self._uses.get(name, []), self._gave_up.get(name, [])
            if len(uses) + len(gave_up) <= CHUNK_ROWS:
                yield Chunk(name, uses, gave_up)
                continue
            parts = batched(uses, CHUNK_ROWS, strict=False), batched(gave_up, CHUNK_ROWS, strict=False)
            for some_uses, some_gave_up in zip_longest(*parts, fillvalue=()):
                yield Chunk(name, list(some_uses), list(some_gave_up))

    def _count(self, rows: int) -> None:
        self._rows += rows
        if self._rows <= MEMORY_ROWS:
            return
        file = self._file = self._file or tempfile.TemporaryFile()  # noqa: SIM115 - closed by __exit__
        self._runs.append([(file.tell(), file.write(frame)) for frame in self._frames()])
        file.flush()
        self._uses.clear()
        self._gave_up.clear()
        self._rows = 0

    def _frames(self) -> Iterator[bytes]:
        chunks, rows = [], 0
        for chunk in self._chunks():
            chunks.append(chunk)
            rows += len(chunk.uses) + len(chunk.gave_up)
            if rows >= CHUNK_ROWS:
                yield msgspec.msgpack.encode(chunks)
                chunks, rows = [], 0
        yield msgspec.msgpack.encode(chunks)

    def _read(self, run: list[tuple[int, int]]) -> Iterator[Chunk]:
        assert self._file is not None
        for offset, length in run:
            yield from msgspec.msgpack.decode(os.pread(self._file.fileno(), length, offset), type=list[Chunk])
