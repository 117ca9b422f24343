"""What clients may experience when only their own side fails. Times are CLOCK_MONOTONIC nanoseconds.

A signal or a stalled log excuses nothing. A freeze excuses the time that it lasted. A dropped connection excuses a lost
request for as long as the client cannot know of it.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from tests.processes.workload.record import Line
from tests.sim.world import S

SLACK_NS = 3 * S
"""For a busy machine."""
UNNOTICED_NS = 4 * S
"""A client learns of a dead connection when it misses a keep-alive."""
RESPONSE_NS = 5 * S
"""How long the library waits for a lost response, and repeats a release."""


class Fault(NamedTuple):
    """`drop` (all established connections), `freeze` or `stall` (the log)."""

    kind: str
    from_ns: int
    to_ns: int


class Story:
    """One client's faults, and when its keys were seen to be held."""

    def __init__(self) -> None:
        self.faults: list[Fault] = []
        self.seen_ns: dict[int, int] = {}
        """By call: the start of the last inspection that showed it as a holder."""

    def running_ns(self, from_ns: int, to_ns: int) -> int:
        """Return how much of a period the client was not frozen."""
        freezes = (fault for fault in self.faults if fault.kind == "freeze")
        overlaps = (min(to_ns, fault.to_ns) - max(from_ns, fault.from_ns) for fault in freezes)
        return to_ns - from_ns - sum(max(0, overlap) for overlap in overlaps)

    def happened(self, kind: str, from_ns: int, to_ns: int) -> bool:
        return any(
            each.kind == kind and each.from_ns <= to_ns and from_ns <= each.to_ns for each in self.faults
        )

    def violations(self, lines: Iterable[Line]) -> Iterator[str]:
        """Describe each call that nothing excuses."""
        calls: dict[int, dict[str, Line]] = {}
        for line in lines:
            calls.setdefault(line.n, {})[line.what] = line
        for events in calls.values():
            if "asked" in events and (problem := self._problem(events)):
                asked = events["asked"]
                times = ", ".join(f"{what} {line.at / S:.3f}" for what, line in events.items())
                yield f"{problem}: call {asked.n} for {asked.key} with wait {asked.wait}: {times}"

    def _problem(self, events: dict[str, Line]) -> str:
        if "left" not in events:
            return "the call never ended"
        asked, left = events["asked"], events["left"]
        answered = events.get("granted") or events["refused"]
        dropped = self.happened("drop", asked.at - UNNOTICED_NS, answered.at)
        frozen = self.happened("freeze", asked.at, left.at)
        if self.running_ns(asked.at, answered.at) > asked.wait * S + SLACK_NS + dropped * RESPONSE_NS:
            return "the call outlived its wait"
        if self.running_ns(left.at, self.seen_ns.get(asked.n, 0)) > RESPONSE_NS + SLACK_NS:
            return "the key was held after its block"
        excused = {
            "": True,
            "timeout": True,
            "cancelled": True,
            "indeterminate": dropped,
            "lease_lost": frozen,
            "insufficient_lease": frozen,
        }
        return "" if excused.get(left.kind) else f"the call failed as {left.kind}"
