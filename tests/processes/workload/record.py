"""The clients' event log, one JSON line per event, and its conversion into a history for the checker.

Times are CLOCK_MONOTONIC nanoseconds, read before a call and after it returns. Each line is written before its
action, so killing a client loses nothing.

Clients see library calls, not frames. A call becomes one request, and an *epoch* (a period with no session loss or
leader change) stands in for a session. A call that spans epochs may have been retried. It says nothing about order,
and its `N` may result from its own earlier attempt.
"""

import copy
import os
import time
from collections import defaultdict
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

import msgspec

from tests.processes.workload import expiries
from tests.processes.workload.controls import Confirmed, Granted, check_controls
from tests.sim.history import LOST, History, Hold, Request, one_holder, tokens_rise
from tests.sim.history.queue import first_come_first_served
from tests.sim.history.releases import not_held_is_true
from tests.sim.world import MS, S, Violation

ONE_TRY_NS = 1_400 * MS
"""A faster release was sent only once, because the library retries after 1.5 s."""
STALE_NS = 6 * S
"""How long a deposed leader can still report a key as taken.

It steps down about a second after last hearing a majority, but those messages may have been delayed by a pause or a
retransmission.
"""

SEATS = "seat-"
MIXED = (SEATS, "pool-")
"""Prefixes of the keys that key sets share with plain locks, and of the semaphores."""

NOT_ACQUIRED = {"timeout": "T", "busy": "B", "not_connected": "V", "closed": "V", "cancelled": "V"}
"""Refusals after which nothing is held."""
UNKNOWN = frozenset({"indeterminate", "insufficient_lease"})
"""Errors after which the lock may have been granted."""


class Line(msgspec.Struct, omit_defaults=True):
    """One event. `n` identifies the acquire call that it belongs to."""

    what: str
    """`asked`, `retried`, `granted`, `refused`, `releasing`, `released`, `extending`, `extended`, `wrote`, `stale`,
    `kept`, `reopened`, `fault`, or `left` at the end of a `with` statement."""
    at: int
    n: int = 0
    epoch: int = 0
    key: str = ""
    method: str = "acquire"
    """The broker method: `acquire`, `lock`, `lock_all` or `semaphore`; or `reader` for a shared `lock`."""
    keys: tuple[str, ...] = ()
    """The queues that a call joins: its key, all keys of its set, or its semaphore's name."""
    resources: tuple[str, ...] = ()
    """What a grant makes exclusive: its key, all keys of its set, or its semaphore slots. Nothing for a reader."""
    wait: int = 0
    lease: int = 0
    token: int = 0
    until: int = 0
    """The conservative end."""
    held: bool | None = None
    """How a release or an extension was answered; None without an answer."""
    kind: str = ""
    """The error kind, or for `fault` the unexpected exception."""
    left: float = 0.0
    """Seconds left before the conservative end, where a write was refused."""


class Recorder:
    """Appends events to a file without buffering."""

    def __init__(self, file: Path) -> None:
        self._descriptor = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o644)
        self._encoder = msgspec.json.Encoder()
        self.epoch = 0

    def write(self, what: str, **params: Any) -> None:
        """Write one event with the current time."""
        line = Line(what, time.monotonic_ns(), epoch=self.epoch, **params)
        os.write(self._descriptor, self._encoder.encode(line) + b"\n")

    def close(self) -> None:
        os.close(self._descriptor)


def read_new_lines(file: Path, offset: int) -> tuple[list[Line], int]:
    """Return the whole events after `offset`, and the next offset. A kill can truncate the last line."""
    with file.open("rb") as lines:
        lines.seek(offset)
        *whole, rest = lines.read().split(b"\n")
        return list(map(msgspec.json.Decoder(Line).decode, whole)), lines.tell() - len(rest)


def read_lines(file: Path, offset: int = 0) -> list[Line]:
    return read_new_lines(file, offset)[0]


class Call:
    """One acquire and its resulting hold."""

    __slots__ = ("history", "hold", "keys", "method", "request", "retried")

    def __init__(self, request: Request, asked: Line, history: History) -> None:
        self.method = asked.method
        self.keys = asked.keys
        self.retried = False
        self.history = history
        self.request = request
        self.hold: Hold | None = None


class ClientRecords:
    """The combined observations of all clients."""

    def __init__(self) -> None:
        self.history = History()
        self.history.stale_ns = STALE_NS
        self.history.may_be_skipped = self._may_be_skipped
        self.mixed = History()
        """Calls on the keys that sets, semaphores and readers use. `check` splits them by key and by resource."""
        self._mixed_grants: list[tuple[Call, tuple[str, ...]]] = []
        self.errors: list[str] = []
        """Violations that the clients noticed themselves."""
        self.grants_ns: list[int] = []
        """When grants were read, in order once `finish` was called."""
        self.outcomes: dict[str, int] = {}
        """Operation counts by outcome."""
        self.owners: dict[tuple[int, str], str] = {}
        """The process that received each fencing token and resource."""
        self._expiries: defaultdict[bytes, list[expiries.Expiry]] = defaultdict(list)
        """By `_expiry_scope`."""
        self._sessions = 0
        self._owner = 1 << 63

    def add(self, process: str, lines: Iterable[Line]) -> None:
        """Add the events of one process, in order."""
        calls: dict[int, Call] = {}
        open_calls: dict[tuple[str, int], Line] = {}
        sessions: dict[int, int] = {}
        for line in lines:
            match line.what:
                case "asked":
                    calls[line.n] = self._asked(line, sessions)
                case "retried":
                    calls[line.n].retried = True
                case "granted":
                    self._granted(process, calls[line.n], line, sessions)
                case "refused":
                    self._refused(process, calls[line.n], line)
                case "releasing" | "extending":
                    open_calls[line.what, line.n] = line
                    self._invoked(calls[line.n], line)
                case "released":
                    self._ended("R", calls[line.n], open_calls.pop(("releasing", line.n)), line)
                case "extended":
                    self._ended("X", calls[line.n], open_calls.pop(("extending", line.n)), line)
                case "wrote":
                    self._count("fenced write")
                case "stale":
                    self._count("write refused as stale")
                    if line.left > 0:
                        self.errors.append(f"{process}: refused as stale with {line.left:.3f} s left: {line}")
                case "fault":
                    self.errors.append(f"{process}: {line.kind}")
                case _:
                    pass
        for call in calls.values():
            if call.request.answer is None:
                call.request.answer = LOST  # the process was killed
                self._count(f"{call.method}: process killed")
            if call.retried or call.request.answer not in ("A", "B"):
                plain = call.history is self.history
                self._expiries[_expiry_scope(call.request.key)].append(
                    expiries.unseen(call.request, plain=plain)
                )

    def finish(self) -> None:
        """Finish after the last `add`."""
        self.grants_ns.sort()
        exclusive = [part for call, resources in self._mixed_grants for part in _parts(call.hold, resources)]
        readers = [call.hold for call, resources in self._mixed_grants if not resources]
        for hold, expiry in (
            *expiries.unreleased(self.history, self.history.holds, exclusive=True),
            *expiries.unreleased(self.mixed, exclusive, exclusive=True),
            *expiries.unreleased(self.mixed, readers, exclusive=False),
        ):
            self._expiries[_expiry_scope(hold.request.key)].append(expiry)

    def check(self, controls: Sequence[Confirmed] = ()) -> None:
        """Raise `Violation` for the first broken rule. `controls` are an operator's changes, in order."""
        if controls:
            check_controls(controls, self._grants())
        self.history.check()
        tokens_rise(self.mixed)
        not_held_is_true(self.mixed)
        # Each key of a set and each semaphore slot must behave like a lock of its own.
        by_resource, by_queue, readers = History(), History(), []
        by_queue.may_be_skipped = self._may_be_skipped
        by_queue.read_upto, by_queue.ended_sessions = self.mixed.read_upto, self.mixed.ended_sessions
        for call, resources in self._mixed_grants:
            by_resource.holds += _parts(call.hold, resources)
            if call.method == "reader":
                readers.append(call.hold)
            if not call.retried:
                by_queue.holds += _parts(call.hold, call.keys)
        one_holder(by_resource)
        _readers_exclude_writers(readers, by_resource.holds)
        first_come_first_served(by_queue)

    def _grants(self) -> Iterable[Granted]:
        for hold in self.history.holds:
            yield Granted(hold, (hold.key.decode(),), ())
        for call, resources in self._mixed_grants:
            slots = (int(each.rpartition("/")[2]) for each in resources if call.method == "semaphore")
            yield Granted(call.hold, call.keys, tuple(slots))

    def _may_be_skipped(self, hold: Hold) -> bool:
        return expiries.explain_a_skip(self._expiries[_expiry_scope(hold.key)], hold, self.history)

    def _count(self, outcome: str) -> None:
        self.outcomes[outcome] = self.outcomes.get(outcome, 0) + 1

    def _session(self, sessions: dict[int, int], epoch: int) -> int:
        if epoch not in sessions:
            self._sessions += 1
            sessions[epoch] = self._sessions
        return sessions[epoch]

    def _asked(self, line: Line, sessions: dict[int, int]) -> Call:
        self._owner += 1
        session = self._session(sessions, line.epoch)
        request = Request(
            "Q", line.key.encode(), self._owner, session, line.at, wait=line.wait, lease=line.lease
        )
        history = self.mixed if line.key.startswith(MIXED) else self.history
        history.add(request)
        return Call(request, line, history)

    def _answered(self, call: Call, line: Line, sessions: dict[int, int]) -> None:
        if self._session(sessions, line.epoch) == call.request.session:
            call.history.was_read(call.request, line.at)
        else:
            self._isolate(call)

    def _isolate(self, call: Call) -> None:
        """Give a request that spans epochs a session of its own, since the real one is unknown."""
        self._sessions += 1
        call.request.session = self._sessions
        call.history.ended_sessions[self._sessions] = call.request.answered_ns

    def _granted(self, process: str, call: Call, line: Line, sessions: dict[int, int]) -> None:
        request = call.request
        request.answered_ns = line.at
        request.answer, request.token = "A", line.token
        call.hold = Hold(request, line.token, line.at, line.until)
        call.history.holds.append(call.hold)
        if call.history is self.mixed:
            self._mixed_grants.append((call, line.resources))
        self._answered(call, line, sessions)
        self.grants_ns.append(line.at)
        self.owners.update({(line.token, resource): process for resource in line.resources})
        self._count(f"{call.method}: granted")

    def _refused(self, process: str, call: Call, line: Line) -> None:
        self._count(f"{call.method}: {line.kind}")
        request = call.request
        request.answered_ns = line.at
        if line.kind in NOT_ACQUIRED:
            request.answer = NOT_ACQUIRED[line.kind]
        else:
            request.answer = LOST
            if line.kind not in UNKNOWN:
                self.errors.append(f"{process}: an acquire ended with {line.kind}: {line}")

    def _invoked(self, call: Call, line: Line) -> None:
        if line.what == "releasing" and call.hold is not None and call.hold.released_ns is None:
            call.hold.released_ns = line.at

    def _ended(self, op: str, call: Call, begun: Line, line: Line) -> None:
        hold = call.hold
        assert hold is not None
        request = Request(op, hold.key, hold.token, 0, begun.at, lease=begun.lease)
        request.answered_ns = line.at
        once = begun.epoch == line.epoch and line.at - begun.at < ONE_TRY_NS
        name = "release" if op == "R" else "extend"
        if line.held is None:
            request.answer = LOST
            self._count(f"{name}: unanswered")
        elif line.held:
            request.answer = op
            self._count(f"{name}: done")
            if op == "X":
                hold.until_ns = max(hold.until_ns, line.until)
        else:
            # `N` counts only for a release that was sent once. An extension can also fail near the lease's end.
            request.answer = "N" if once and op == "R" else LOST
            self._count(f"{name}: not held")
        call.history.add(request)


def _expiry_scope(key: bytes) -> bytes:
    """A lost key set spreads the leader's check to its other keys, so an expiry on any seat counts for all."""
    return SEATS.encode() if key.startswith(SEATS.encode()) else key


def _parts(hold: Hold, names: Iterable[str]) -> list[Hold]:
    """Return a copy of a hold for each name, as if that were its only key."""
    parts = []
    for name in names:
        parts.append(part := copy.copy(hold))
        part.key = name.encode()
    return parts


def _readers_exclude_writers(readers: list[Hold], writers: list[Hold]) -> None:
    """A reader and a writer of one key never overlap, and the later one has the higher fencing token."""
    holds = [(hold, is_reader) for is_reader, some in ((True, readers), (False, writers)) for hold in some]
    latest: dict[tuple[bytes, bool], Hold] = {}
    highest: dict[tuple[bytes, bool], Hold] = {}
    for hold, is_reader in sorted(holds, key=lambda one: one[0].from_ns):
        if hold.from_ns >= hold.end_ns:
            continue
        own, other = (hold.key, is_reader), (hold.key, not is_reader)
        if other in latest and hold.from_ns < latest[other].end_ns:
            raise Violation("readers exclude writers", f"{latest[other]!r} and {hold!r}")
        if other in highest and hold.token < highest[other].token:
            raise Violation("tokens rise", f"{highest[other]!r}, then {hold!r}")
        latest[own] = max(hold, latest.get(own, hold), key=lambda one: one.end_ns)
        highest[own] = max(hold, highest.get(own, hold), key=lambda one: one.token)


def read_records(files: Sequence[Path]) -> ClientRecords:
    """Read the event logs of a run."""
    found = ClientRecords()
    for file in files:
        found.add(file.stem, read_lines(file))
    found.finish()
    return found
