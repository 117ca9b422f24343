"""The randomized behaviour of simulated clients."""

from collections.abc import Sequence

from tests.sim.swarm import Theme
from tests.sim.world import MS, S, World


class Behaviour:
    """Ranges and probabilities, drawn once per run and shared by its clients."""

    __slots__ = (
        "abandon",
        "cancel",
        "cancel_lost",
        "elsewhere",
        "extend",
        "extend_times",
        "garbage",
        "hold_ns",
        "keys",
        "late",
        "late_copies",
        "leases",
        "legacy",
        "mistakes",
        "outstanding",
        "prefix",
        "resend",
        "stray",
        "text_owners",
        "think_ns",
        "waits",
    )

    def __init__(self, world: World) -> None:
        choice = world.rng.choice
        self.keys = choice((1, 2, 5, 50, 1500))
        self.leases: Sequence[int] = choice(((1, 2, 2, 5, 10), (1,), (1, 2), (30, 250)))
        self.think_ns = (1 * MS, choice((20, 200, 1000)) * MS)
        """The pause between a client's requests."""
        self.outstanding = choice((1, 3, 10))
        self.hold_ns = (0, choice((5, 100, 1500)) * MS)
        self.waits: Sequence[int] = choice(((0,), (0, 1, 3), (1, 2, 5), (30,)))
        self.legacy = choice((0.0, 0.3))
        """`A` instead of `Q`."""
        self.cancel = choice((0.0, 0.1, 0.3))
        self.cancel_lost = choice((0.0, 0.5, 1.0))
        self.elsewhere = choice((0.0, 0.3))
        """Releases and extensions that go over another client's session, perhaps to another node."""
        self.extend = choice((0.0, 0.2))
        self.extend_times = 1
        self.abandon = choice((0.0, 0.05, 0.2))
        """Holds that are never released."""
        self.late = choice((0.0, 0.1, 0.5))
        """Releases and extensions after the lease."""
        self.late_copies = choice((0.0, 0.3))
        """Requests that arrive, or come again, after their owner's cancel was answered."""
        self.mistakes = choice((0.0, 0.05))
        """Releases, extensions and cancels with a wrong fencing token or owner."""
        self.stray = choice((0.0, 0.1))
        """Acquires at a node that is known not to lead."""
        self.garbage = choice((0.0, 0.0, 0.002))
        self.resend = 0.0
        """Unanswered acquires that are repeated on the next session under the same owner."""
        self.text_owners = 0.0
        """Owners that read as the beginning of a key. An `A` with such an owner locks both of its readings."""
        self.prefix = b"key"

    def follow(self, theme: Theme, world: World) -> None:
        """Adjust the behaviour to the run's theme."""
        if theme is Theme.EXTENSIONS:
            self._extend(world)
        elif theme is Theme.TWO_LEADERS:
            self._meet_two_leaders(world)
        elif theme is Theme.TORN_LOGS:
            self._append(world)

    def _append(self, world: World) -> None:
        """Make nearly every request a separate log entry."""
        self.keys = world.rng.choice((50, 1500))
        self.outstanding = 30
        self.think_ns = (1 * MS, 100 * MS)
        self.hold_ns = (0, 300 * MS)
        self.waits = (0, 1, 3)

    def _extend(self, world: World) -> None:
        """Hold many keys for a long time and extend them repeatedly."""
        self.extend, self.extend_times = 1.0, 8
        self.keys = world.rng.choice((50, 1500))
        self.leases = (10, 30)
        self.outstanding = 10
        self.think_ns = (1 * MS, 50 * MS)
        self.hold_ns = (0, 8 * S)

    def _meet_two_leaders(self, world: World) -> None:
        """Use few keys, long leases and other clients' sessions, so that a deposed leader's state is soon stale."""
        choice = world.rng.choice
        self.elsewhere = choice((0.3, 0.8))
        self.extend = choice((0.2, 0.6))
        self.keys = choice((1, 2, 5))
        self.leases = choice(((5, 10), (30,)))
        self.hold_ns = (0, choice((100, 1500)) * MS)
        self.think_ns = (1 * MS, choice((20, 100)) * MS)

    def slow_down(self) -> None:
        """Lower the request rate for the final liveness checks."""
        self.think_ns = (1 * MS, max(self.think_ns[1], 400 * MS))

    @classmethod
    def well_behaved(cls, world: World) -> Behaviour:
        """Return the behaviour of a correct client that uses its own keys and releases promptly."""
        behaviour = cls(world)
        behaviour.prefix = b"calm"
        behaviour.keys, behaviour.leases, behaviour.waits, behaviour.outstanding = 5, (2,), (0, 1), 2
        behaviour.late_copies = 0.0
        behaviour.hold_ns = behaviour.think_ns = (1 * MS, 200 * MS)
        behaviour.elsewhere = behaviour.legacy = behaviour.cancel = behaviour.abandon = behaviour.late = (
            behaviour.garbage
        ) = behaviour.mistakes = 0.0
        return behaviour
