"""The clients' event log, one JSON line per event, and its conversion into a history for the checker.

Times are CLOCK_MONOTONIC nanoseconds, read before a call and after it returns. Each line is written before its
action, so killing a client loses nothing.

Clients see library calls, not frames. A call becomes one request, and an *epoch* (a period with no session loss or
leader change) stands in for a session. A call that spans epochs may have been retried. It says nothing about order,
and its `N` may result from its own earlier attempt.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

import msgspec

from tests.sim.history import LOST, History, Hold, Request, one_holder, tokens_rise
from tests.sim.history.releases import not_held_is_true
from tests.sim.world import MS, S

ONE_TRY_NS = 1_400 * MS
"""A faster release was sent only once, because the library retries after 1.5 s."""
STALE_NS = 6 * S
"""How long a deposed leader can still report a key as taken.

It steps down about a second after last hearing a majority, but those messages may have been delayed by a pause or a
retransmission.
"""

MIXED = ("seat-", "pool-")
"""Prefixes of the keys that key sets share with plain locks, and of the semaphores."""

NOT_ACQUIRED = {"timeout": "T", "busy": "B", "not_connected": "V", "closed": "V", "cancelled": "V"}
"""Refusals after which nothing is held."""
UNKNOWN = frozenset({"indeterminate", "insufficient_lease"})
"""Errors after which the lock may have been granted."""


class Line(msgspec.Struct, omit_defaults=True):
    """One event. `n` identifies the acquire call that it belongs to."""

    what: str
    """`asked`, `granted`, `refused`, `releasing`, `released`, `extending`, `extended`, `wrote`, `stale` or `fault`."""
    at: int
    n: int = 0
    epoch: int = 0
    key: str = ""
    method: str = "acquire"
    """The broker method: `acquire`, `lock`, `lock_all` or `semaphore`."""
    resources: tuple[str, ...] = ()
    """What a grant makes exclusive: its key, all keys of its set, or its semaphore slot."""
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


def read_lines(file: Path, offset: int = 0) -> list[Line]:
    """Return the events after `offset`, ignoring a line that a kill has truncated."""
    decoder = msgspec.json.Decoder(Line)
    with file.open("rb") as lines:
        lines.seek(offset)
        *whole, _rest = lines.read().split(b"\n")
    return [decoder.decode(line) for line in whole]


class Call:
    """One acquire and its resulting hold."""

    __slots__ = ("history", "hold", "method", "request")

    def __init__(self, request: Request, method: str, history: History) -> None:
        self.method = method
        self.history = history
        self.request = request
        self.hold: Hold | None = None


class ClientRecords:
    """The combined observations of all clients."""

    def __init__(self) -> None:
        self.history = History()
        self.history.stale_ns = STALE_NS
        self.mixed = History()
        """Calls on the keys that sets and semaphores use. The single-key queue rules do not apply to them."""
        self._mixed_holds: list[tuple[str, Hold]] = []
        self.errors: list[str] = []
        """Violations that the clients noticed themselves."""
        self.grants_ns: list[int] = []
        """When grants were read, in order once `finish` was called."""
        self.outcomes: dict[str, int] = {}
        """Operation counts by outcome."""
        self.owners: dict[tuple[int, str], str] = {}
        """The process that received each fencing token and resource."""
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

    def finish(self) -> None:
        """Finish after the last `add`."""
        self.grants_ns.sort()

    def check(self) -> None:
        """Raise `Violation` for the first broken rule."""
        self.history.check()
        tokens_rise(self.mixed)
        not_held_is_true(self.mixed)
        # Each key of a set and each semaphore slot must behave like a lock of its own.
        by_resource = History()
        for resource, hold in self._mixed_holds:
            request = Request("Q", resource.encode(), hold.request.ident, 0, hold.request.sent_ns)
            by_resource.holds.append(part := Hold(request, hold.token, hold.from_ns, hold.until_ns))
            part.released_ns = hold.released_ns
        one_holder(by_resource)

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
        return Call(request, line.method, history)

    def _answered(self, request: Request, line: Line, sessions: dict[int, int]) -> None:
        if self._session(sessions, line.epoch) == request.session:
            self.history.was_read(request, line.at)
        else:
            self._isolate(request)

    def _isolate(self, request: Request) -> None:
        """Give a request that spans epochs a session of its own, since the real one is unknown."""
        self._sessions += 1
        request.session = self._sessions
        self.history.ended_sessions[request.session] = request.answered_ns

    def _granted(self, process: str, call: Call, line: Line, sessions: dict[int, int]) -> None:
        request = call.request
        request.answered_ns = line.at
        request.answer, request.token = "A", line.token
        call.hold = Hold(request, line.token, line.at, line.until)
        call.history.holds.append(call.hold)
        if call.history is self.mixed:
            self._mixed_holds += [(resource, call.hold) for resource in line.resources]
        else:
            self._answered(request, line, sessions)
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


def read_records(files: Sequence[Path]) -> ClientRecords:
    """Read the event logs of a run."""
    found = ClientRecords()
    for file in files:
        found.add(file.stem, read_lines(file))
    found.finish()
    return found
