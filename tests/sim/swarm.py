"""Swarm testing: each seed draws which faults its run has, and how strong they are."""

from enum import Enum

from tests.sim.world import MS, PPB, S, World
from ticketing.server.raft.types import MIB

RHO_PPB = PPB // 1000

LONG_EVERY = 32
"""One seed in this many is a long run."""
DENSER = 4
"""Faults are this many times as frequent in a short run."""
SPARED_EVERY = 8
"""In one run in this many, the domain must survive."""

RESUMING = (3, 5, 6)
"""Nodes save their state in the runs whose seed leaves one of these remainders by 7."""

WEIGHTED = range(6)
"""Calls have weights in the runs whose seed leaves one of these remainders by 11."""
UPGRADING = range(2)
"""With these remainders, the run also begins before the upgrade is finished."""

LONGEST_PAUSE_NS = 8 * S
SLEEPS_NS = (10 * S, 20 * S, 40 * S, 60 * S, 90 * S)
"""The durations of long pauses."""


class Theme(Enum):
    """A combination of faults that independent draws would rarely produce."""

    ANY = "any"
    EXTENSIONS = "extensions"
    """Many long leases are extended constantly during slow snapshots."""
    TWO_LEADERS = "two leaders"
    """Leaders are isolated or stalled, and clients on both sides release and extend each other's locks."""
    TORN_LOGS = "torn logs"
    """An isolated leader keeps appending, and its successor's snapshot ends within those entries."""
    CHANGES = "changes"
    """Members restart, and leaders are isolated as soon as they propose a change."""
    CLOCKS = "clocks"
    """Wall clocks are stepped during hand-overs, and while they cannot be measured."""


class Swarm:
    """The parameters of one run. Rates are means per virtual minute.

    Most bugs need only one or two faults and elections, so most runs are short. Long runs cover lost domains,
    quarantines, expiring leases and samples, and chains of membership changes.
    """

    def __init__(self, world: World) -> None:
        choice, chance = world.rng.choice, world.chance
        self.long = world.seed % LONG_EVERY == 0

        def per_minute(*rates: int) -> int:
            return choice(rates) * (1 if self.long else DENSER)

        self.nodes = choice((3, 3, 5) if self.long else (3, 3, 3, 5))
        self.phase_ns = choice((15, 30, 50) if self.long else (2, 4, 6)) * S
        self.clients = choice((1, 3, 6) if self.long else (1, 2, 4))
        self.start_within_ns = 2 * S if self.long else choice((5, 5, 500)) * MS
        """All processes start within this time."""
        self.at_once = chance(0.1)
        """Faults begin before a leader serves."""
        self.kills = per_minute(0, 0, 4, 15, 40)
        self.power = choice((0.0, 0.5))
        """The share of kills that are power losses."""
        self.spares_majority = not (self.long and chance(0.5))
        """Faults usually leave a majority running, so that the run stays interesting."""
        self.spared = not self.long and world.seed % SPARED_EVERY == SPARED_EVERY - 1
        """Kills always leave a majority, but any node may be asked to stop at any time."""
        self.pauses = per_minute(0, 0, 10, 40, 120)
        self.stalls = per_minute(0, 0, 0, 15)
        """Leader pauses slightly longer than an election timeout."""
        self.cuts = per_minute(0, 0, 10, 40, 120)
        self.slow = per_minute(0, 0, 10)
        self.frames = choice((0.0, 0.0, 0.02, 0.2))
        """The probability that a peer frame is lost, duplicated or reordered."""
        self.clock_faults = per_minute(0, 0, 5, 30)
        self.rates_hold = choice((True, True, True, True, False))
        self.even_rates = self.rates_hold and choice((True, True, False))
        """No two elapsed clocks differ by more than rho, so no rate is ever found wrong."""
        self.stops = per_minute(0, 0, 4, 15)
        self.vanish = per_minute(0, 0, 10)
        self.deaf = per_minute(0, 0, 0, 20)
        """Clients that send but do not read, for a while."""
        self.narrow = chance(0.5 if self.deaf else 0.1)
        """Tiny buffers, so that backpressure appears quickly."""
        self.log_keep_bytes = choice((300, 2_000, 20_000, 60_000))
        """Small, so that snapshots are common."""
        self.tiny = choice((False, False, True))
        """Limits of a few waiters and kilobytes."""
        self.far = choice((1, 1, 1, 20, 150)) * MS
        """The largest normal network delay."""
        self.tight = choice((False, True))
        """Nearly equal election timeouts, which cause split votes."""
        self.isolations = per_minute(0, 0, 10, 20)
        """Partitions between a leader and its peers, but not its clients."""
        self.form = chance(1 / 12 if self.long else 1 / 80)
        """The majority is lost, and the operator forms a new domain."""
        self.form_first = not self.long or choice((True, True, False))
        """The operator passes `--first`."""
        self.standalone = chance(1 / 30)
        self.resend: float = choice((0.5, 1.0)) if chance(1 / 8) else choice((0.0, 0.0, 0.0, 0.3))
        """The probability that a client resends an unanswered request with the same owner."""
        self.revokes = per_minute(0, 0, 0, 30)
        self.replaces = per_minute(0, 0, 0, 0, 4)
        self.transfers = per_minute(0, 0, 0, 20)
        self.overtakes = per_minute(0, 0, 0, 20)
        """Leadership transfers away and back while an old response is in flight."""
        self.lost_disk = choice((0.0, 0.0, 0.0, 0.5))
        """The probability that one chosen machine restarts with an empty disk."""
        self.gate_swings = per_minute(0, 0, 0, 150)
        """Wall clock steps past Δ/2 and back."""
        self.long_healing = self.long and choice((False, False, False, True))
        """Extend the healing phase until all samples of wrong clock rates have expired."""
        self.wander = 0.0
        """The share of clients that switch to a random node when the leader is isolated or stalls."""
        self.blinded = 0
        """Periods in which the leader's links are too slow for clock samples."""
        self.cut_changes = choice((0.0, 0.0, 0.5, 1.0))
        """The probability that a leader is isolated or killed after it proposes a change."""
        self.snapshot_bytes_per_s = choice((64 * MIB, 64 * MIB, 64 * MIB, 100_000))
        self.slice_records = choice((500, 500, 2))
        """Locks per snapshot slice."""
        self.snapshot_ns = choice((0,) * 21 + (1, 4, 12)) * S
        """The transfer time of every snapshot, which models a large table."""
        self.snapshot_fills = choice((True, False))
        """Whether a snapshot fills the buffers on its path."""
        self.sleeps = choice((0, 0, 6)) if self.long else 0
        """Pauses of 10 to 90 s."""
        self.delta_ns = choice((500,) * 9 + (2_000, 6_000, 10_000)) * MS
        """How far apart wall clocks may be."""
        self.row = chance(1 / 15)
        """After healing, each wall clock is near the next, but the first is far from the last."""
        self.theme = choice((Theme.ANY,) * 6 + tuple(Theme)[1:])
        self.asks = choice((0.0, 0.5)) if self.stops or self.spared else 0.0
        """The share of stops that are operator requests rather than signals."""
        self.lock_clients = 0 if self.tiny else choice((0, 1, 2))
        """Clients that use `lock()`, key sets, semaphores, readers and nested calls."""
        self.many_kills = bool(self.lock_clients) and not self.standalone and choice((False, False, True))
        """Nodes often rejoin while those clients hold their grants."""
        self.scoped_clients = choice((0, 0, 2)) if self.lock_clients else 0
        """Further `lock()` clients, which share a token with a scope and quotas."""
        self.weights = world.seed % 11 in WEIGHTED
        """Calls on a semaphore can ask for several permits."""
        self.upgrades = bool(self.lock_clients) and world.seed % 11 in UPGRADING
        """The cluster version that allows weights arrives during the faults."""
        self.pools = False
        """Some calls on a semaphore rely on a pool's limit. Only the family with controls sets this."""
        resumes = world.seed % 7 in RESUMING
        self.resume_ns = choice((900, 900, 900, 2)) * S if resumes else 0
        """How long a saved state can be resumed."""
        self.outages = per_minute(0, 4, 10) if resumes else 0
        """Orderly stops of any subset of the nodes."""
        self.reboots = choice((0.0, 0.5)) if resumes else 0.0
        """The probability that a stopped node's host reboots."""
        self.save_cuts = choice((0.0, 0.0, 0.2)) if resumes else 0.0
        """The probability of a power cut while a state is being saved, and again while it is being resumed."""
        self._reconcile()

    def _reconcile(self) -> None:
        """Apply the theme and resolve conflicting draws."""
        match self.theme:
            case Theme.EXTENSIONS:
                self.log_keep_bytes = min(self.log_keep_bytes, 2_000)
                self.slice_records, self.snapshot_bytes_per_s = 2, 20_000
                self.kills = max(self.kills, 60)
            case Theme.TWO_LEADERS:
                self.wander = 0.5
                self.tight = True
                self.isolations = max(self.isolations, 40)
                self.stalls = max(self.stalls, 30)
            case Theme.TORN_LOGS:
                self.wander = 0.2
                self.tight = True
                self.log_keep_bytes = 200
                self.isolations = max(self.isolations, 60)
                self.clients = 5
                self.tiny = False
            case Theme.CHANGES:
                self.cut_changes = 1.0
                self.kills = max(self.kills, 30)
                self.phase_ns = max(self.phase_ns, 6 * S)
            case Theme.CLOCKS:
                self.blinded = max(self.blinded, 15)
                self.gate_swings = max(self.gate_swings, 60)
                self.phase_ns = max(self.phase_ns, 6 * S)
            case Theme.ANY:
                pass
        if self.snapshot_ns:
            self.phase_ns = max(self.phase_ns, 6 * S)
            self.log_keep_bytes = min(self.log_keep_bytes, 2_000)
        if self.many_kills:
            self.kills, self.phase_ns = max(self.kills, 30), max(self.phase_ns, 6 * S)
        if self.sleeps:
            self.phase_ns *= 2
        if self.form:
            self.replaces = 0  # The simulator cannot bootstrap after a move.
        if self.standalone:
            self.nodes = 1
            self.form = False
            self.replaces = self.transfers = self.overtakes = self.isolations = self.blinded = 0
            self.lost_disk = self.cut_changes = 0.0
            self.spared = False
        if self.spared:
            self.form = self.at_once = False
            self.resume_ns, self.save_cuts = self.resume_ns and 900 * S, 0.0
            self.stops = max(self.stops, 60)
            self.replaces = max(self.replaces, 8)
            # With longer snapshots, not all nodes could rejoin within the stop timeout.
            self.snapshot_ns = min(self.snapshot_ns, S)

    def __str__(self) -> str:
        return " ".join(f"{name}={getattr(self, name)}" for name in sorted(vars(self)))
