"""Virtual time: the event queue, true time, and each machine's imperfect clocks.

True time is in nanoseconds since the start of the run. All randomness comes from one generator, so a seed determines
a run. Simultaneous events run in random order, which exposes bugs that asyncio's fixed order hides.
"""

from collections.abc import Callable
from heapq import heappop, heappush
from random import Random

from tests.support.violation import Violation, rule_of

__all__ = ["MS", "PPB", "WALL_START_NS", "Clock", "S", "Violation", "World", "rule_of"]

MS = 1_000_000
S = 1_000_000_000
PPB = 1_000_000_000

WALL_START_NS = 1_900_000_000 * S
"""Unix time at the beginning of a run."""

EVENTS_MAX = 2_000_000
"""The limit per run. The busiest valid runs need about a quarter of it."""


class World:
    """The event queue and the random generator."""

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.rng = Random(seed)
        self._random = self.rng.random
        self.now = 0
        self.events = 0
        self.log: Callable[[str], None] | None = None
        """Receives the trace lines, if tracing is on."""
        self.traces_messages = False
        """Whether the trace includes peer messages."""
        self._heap: list[tuple[int, float, int, Callable[[], None]]] = []
        self._sequence = 0

    def at(self, when: int, what: Callable[[], None]) -> None:
        """Schedule a callback at a true time, or now if that has passed."""
        self._sequence += 1
        now = self.now
        heappush(self._heap, (max(now, when), self._random(), self._sequence, what))

    def after(self, wait: int, what: Callable[[], None]) -> None:
        """Schedule a callback in `wait` nanoseconds."""
        self._sequence += 1
        heappush(self._heap, (self.now + wait, self._random(), self._sequence, what))

    def run(self, until: int) -> None:
        """Run all events up to and including true time `until`."""
        heap = self._heap
        while heap and heap[0][0] <= until:
            self.now, _, _, what = heappop(heap)
            self.events += 1
            what()
            if self.events > EVENTS_MAX:
                raise Violation("bounded run", f"{self.events} events in {self.now / S:.1f} s")
        self.now = until

    def chance(self, probability: float) -> bool:
        """True with this probability."""
        return probability > 0 and self._random() < probability

    def between(self, low: int, high: int) -> int:
        """Return a number in the range, biased towards `low`."""
        return low + int((high - low) * self._random() ** 3)

    def say(self, who: str, what: str, detail: str = "") -> None:
        """Write one trace line."""
        if self.log is not None:
            self.log(f"{self.now / S:12.6f}  {who:<14.14}  {what:<32.32}  {detail}")


class Clock:
    """One machine's elapsed and wall clocks.

    The elapsed clock has an arbitrary origin and a changeable rate error, and never goes back. The wall clock drifts
    and can be stepped.
    """

    __slots__ = ("_base", "_rate", "_segments", "_since", "_wall_base_ns", "_wall_ppb", "_world", "steps")

    def __init__(self, world: World, *, origin_ns: int, rate_ppb: int, wall_ns: int, wall_ppb: int) -> None:
        self._world = world
        self._since, self._base, self._rate = world.now, origin_ns, rate_ppb
        self._segments = [(world.now, origin_ns, rate_ppb)]
        """The start time, start reading and rate of each period with a constant rate."""
        self._wall_base_ns = WALL_START_NS + wall_ns
        self._wall_ppb = wall_ppb
        self.steps: list[tuple[int, int]] = []
        """The true time and size of each wall clock step."""

    @property
    def rate_ppb(self) -> int:
        """The elapsed clock's current rate error."""
        return self._rate

    @property
    def rate_since_ns(self) -> int:
        """The true time of the last rate change."""
        return self._since

    @property
    def wall_ppb(self) -> int:
        """The wall clock's current drift."""
        return self._wall_ppb

    def elapsed_ns(self) -> int:
        passed = self._world.now - self._since
        return self._base + passed + passed * self._rate // PPB

    def true_ns(self, elapsed_ns: int) -> int:
        """Convert an elapsed clock reading to true time, within two nanoseconds."""
        for since, base, rate in reversed(self._segments):
            if elapsed_ns >= base:
                return since + (elapsed_ns - base) * PPB // (PPB + rate)
        since, base, rate = self._segments[0]
        return since + (elapsed_ns - base) * PPB // (PPB + rate)

    def rates_since(self, true_ns: int) -> list[int]:
        """Return every rate error since a true time, in ppb."""
        rates = [self._rate]
        for since, _base, rate in reversed(self._segments):
            rates.append(rate)
            if since <= true_ns:
                break
        return rates

    def set_rate(self, rate_ppb: int) -> None:
        self._base = self.elapsed_ns()
        self._since, self._rate = self._world.now, rate_ppb
        self._segments.append((self._since, self._base, rate_ppb))

    def move_origin(self, by_ns: int) -> None:
        """Give the elapsed clock another origin, as a reboot does. Earlier readings lose their meaning."""
        self._base += by_ns
        self._segments = [(since, base + by_ns, rate) for since, base, rate in self._segments]

    def wall_ns(self) -> int:
        now = self._world.now
        return self._wall_base_ns + now + now * self._wall_ppb // PPB

    def step(self, size_ns: int) -> None:
        """Step the wall clock."""
        self._wall_base_ns += size_ns
        self.steps.append((self._world.now, size_ns))

    def set_wall(self, offset_ns: int) -> None:
        """Set the wall clock to true time plus an offset, and stop its drift."""
        before = self.wall_ns()
        self._wall_ppb = 0
        self._wall_base_ns = WALL_START_NS + offset_ns
        self.steps.append((self._world.now, self.wall_ns() - before))

    def recent_walls(self, within_ns: int) -> list[int]:
        """Return the wall clock, and its values without each of the recent steps."""
        wall = self.wall_ns()
        walls = [wall]
        for when, size in reversed(self.steps):
            if self._world.now - when > within_ns:
                break
            wall -= size
            walls.append(wall)
        return walls
