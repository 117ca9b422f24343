"""Runs that put the verdict to the test: inject lasting faults, read "it can lose N nodes", and lose nodes.

They have their own seeds, from `FIRST_SEED` on, and check four properties in both recovery modes:
- After the loss of any N nodes, or after an approved stop, the others grant a lock.
- The verdict counts every running node that the leader hears. If it names a fatal loss, that loss stops the grants.
- Each cause that it gives is a fault that was injected.
- Once all is repaired, it promises the most again.
"""

from itertools import combinations
from typing import NamedTuple

from tests.sim.clients.behaviour import Behaviour
from tests.sim.majority import MajorityScenario
from tests.sim.scenario import Machine
from tests.sim.swarm import Swarm
from tests.sim.world import MS, S, Violation
from ticketing.protocol.reports.models import RaftStatus
from ticketing.server.node.bootstrap.journal import REWRITE_NS
from ticketing.server.node.clock.samples import SAMPLE_VALID_NS
from ticketing.server.raft.types import MIB

FIRST_SEED = 2 * 10**12
NOTICED_NS = 8 * S
"""A fault must last 3 s, and so must the closed gate of a leader that then has to give way."""
GRANTS_WITHIN_NS = 15 * S
"""An election, a transfer of leadership, and a client's search for the new leader."""
SNAPSHOT_NS = 3 * NOTICED_NS
REPAIRED_WITHIN_NS = 40 * S
FAULTS = {
    "link": "link",
    "one way": "link",
    "clock": "clock",
    "chrony": "time_source",
    "failed disk": "disk",
    "full disk": "disk",
    "frozen": "",
}
"""The cause that the verdict may give for each. A frozen node only counts as lost."""


class Mix(NamedTuple):
    """A size, a recovery mode, and faults with the nodes that they hit. Node 0 is the leader."""

    nodes: int
    covers: bool
    faults: tuple[tuple[str, int, int], ...]
    behind: int | None = None
    """A node that is getting a slow snapshot."""


MIXES = {
    "cut followers": Mix(3, False, (("link", 1, 2),)),
    "skewed follower": Mix(3, False, (("clock", 1, 0),)),
    "no chrony": Mix(3, False, (("chrony", 1, 0), ("chrony", 2, 0))),
    "one disk": Mix(3, False, (("failed disk", 1, 0),)),
    "two disks": Mix(3, False, (("failed disk", 1, 0), ("failed disk", 2, 0))),
    "one disk with covers": Mix(3, True, (("failed disk", 1, 0),)),
    "cut among five": Mix(5, False, (("link", 1, 2),)),
    "cut outlier": Mix(5, False, (("clock", 1, 0), ("link", 1, 2))),
    "cut beside a snapshot": Mix(5, False, (("link", 1, 2),), behind=3),
}
"""A seed's remainder chooses one of these, which chance would seldom draw. The other seeds draw their own."""
MIX_EVERY = 24


def seed_with(mix: str, number: int) -> int:
    """Return one of the seeds that have this mix."""
    return FIRST_SEED + number * MIX_EVERY + list(MIXES).index(mix)


class VerdictScenario(MajorityScenario):
    def __init__(self, seed, **options) -> None:
        self._mix = dict(enumerate(MIXES.values())).get(seed % MIX_EVERY)
        super().__init__(seed, **options)
        self._injected: list[tuple[str, set[str]]] = []
        self._snapshot_sender: Machine | None = None
        self.history.bounds_are_wide = False  # A lease beyond the stored limits gets `B`.
        if not (self._mix.covers if self._mix else self.world.chance(0.5)):
            self._opted_out.update(self.machines.values())

    def _draw_swarm(self) -> Swarm:
        swarm = super()._draw_swarm()
        swarm.nodes = self._mix.nodes if self._mix else self.world.rng.choice((3, 5))
        swarm.log_keep_bytes, swarm.start_within_ns = MIB, 5 * MS
        if self._mix and self._mix.behind:
            swarm.log_keep_bytes = 20_000
        return swarm

    def run(self) -> None:
        if (verdict := self._verdict_under_faults()) is not None:
            self._check_reason(verdict)
            if verdict.redundancy_limit.without or not verdict.redundancy_limit.causes:  # It grants as it is.
                trials = (self._lose_promised, self._lose_promised, self._lose_fatal, self._stop)
                self.world.rng.choice(trials)(verdict)
        self._repair()
        self._check_history()

    def _verdict_under_faults(self) -> RaftStatus | None:
        """Inject the faults, give the cluster time to notice them, and return what the leader says."""
        world = self.world
        self.loop_profile.slow_down()
        self._require_full_redundancy()
        self._grants(lease_s=1)  # The disks store this lease, so that the load needs none of them.
        machines = sorted(self.machines.values(), key=lambda machine: machine.process is not self.leader())
        if self._mix and self._mix.behind:
            self._leave_behind(machines[self._mix.behind], machines[0])
        for kind, first, second in self._mix.faults if self._mix else self._draw_faults():
            self._inject(kind, machines[first], machines[second])
        world.run(
            world.now + NOTICED_NS + REWRITE_NS * any(FAULTS[kind] == "disk" for kind, _ in self._injected)
        )
        return self._verdict()

    # --- faults

    def _draw_faults(self) -> list[tuple[str, int, int]]:
        """Faults prefer the followers, because the leader would notice its own at once."""
        rng, faults = self.world.rng, []
        for _ in range(rng.choice((1, 2, 2, 2, 3))):
            among = range(0 if self.world.chance(0.4) else 1, self.swarm.nodes)
            faults.append((rng.choice(tuple(FAULTS)), *rng.sample(among, 2)))
        return faults

    def _inject(self, kind: str, machine: Machine, other: Machine) -> None:
        """`other` matters only for a link."""
        world = self.world
        names = {machine.name, other.name} if FAULTS[kind] == "link" else {machine.name}
        self._injected.append((kind, names))
        world.say("world", "lasting fault", f"{kind}: {' '.join(sorted(names))}")
        match kind:
            case "link" | "one way":
                self.network.cut(machine.name, other.name)
                if kind == "link":
                    self.network.cut(other.name, machine.name)
            case "clock":
                machine.clock.set_wall(world.rng.choice((-600 * MS, 5 * S, 3600 * S)))
            case "chrony":
                machine.process.node.clock.set_source_status(False)
            case "failed disk":
                self._fail_disk(machine.process)
            case "full disk":
                machine.disk.full = True
            case _:
                machine.process.freeze()

    def _leave_behind(self, machine: Machine, leader: Machine) -> None:
        """Compact the log while a node is cut off. Its snapshot then outlasts the reading of the verdict."""
        self._snapshot_sender = leader
        leader.process.shell.snapshot_ns = SNAPSHOT_NS
        self.network.cut(leader.name, machine.name)
        self.world.run(self.world.now + NOTICED_NS)
        self._load(grants=500).vanish(power=False)
        self._leave_a_lock()  # The snapshot of an empty table would arrive too soon.
        self.network.heal(leader.name, machine.name)

    def _leave_a_lock(self) -> None:
        holder = self._behaviour(lease_s=4)
        holder.abandon = 1.0
        self.new_client(holder)
        self.until(lambda: self.clients[-1].grants > 0, GRANTS_WITHIN_NS)
        self.clients[-1].vanish(power=False)

    def _fail_disk(self, process) -> None:
        """Renew a short failure, because a write that has begun waits for the whole of it."""
        if not self.healing and process.alive:
            process.shell.fail_disk(4 * S)
            self.world.after(3 * S, lambda: self._fail_disk(process))

    def _with(self, *kinds: str) -> list[set[str]]:
        return [names for kind, names in self._injected if kind in kinds]

    def _repair(self) -> None:
        """A node that starts with a full disk must wait, and join once the disk is freed."""
        self.healing = True
        self._bring_back()
        for process in self.running():
            process.node.clock.set_source_status(None)
        self._pass(0, 3000)
        for machine in self.machines.values():
            machine.disk.full = False
        self._require_full_redundancy()

    # --- the verdict

    def _verdict(self) -> RaftStatus | None:
        """Return what the leader says, if it serves with an open gate."""
        awake = (process.node.status() for process in self.running() if not process.paused)
        serving = [status.raft for status in awake if status.serving and status.clock.gate == "open"]
        return max(serving, key=lambda raft: int(raft.term), default=None)

    def _require_full_redundancy(self) -> None:
        def full() -> bool:
            verdict = self._verdict()
            return verdict is not None and verdict.redundancy == self.swarm.nodes // 2

        self.until(full, REPAIRED_WITHIN_NS)
        if not full():
            raise Violation("no false alarm", f"without any fault, the verdict is {self._verdict()}")

    def _check_reason(self, verdict: RaftStatus) -> None:
        limit, leader = verdict.redundancy_limit, self.leader().machine
        cut = self._with("link", "one way")
        heard = [each for each in self._awake() if {each.name, leader} not in cut]
        by_count = limit.by_count if limit.causes else verdict.redundancy
        if by_count != len(heard) - self.swarm.nodes // 2 - 1:
            raise Violation("the verdict counts every node", f"{by_count} with {len(heard)} nodes")
        for cause in limit.causes:
            named = set(cause.nodes)
            faulty = self._with(*(kind for kind in FAULTS if FAULTS[kind] == cause.code))
            if not (any(map(self._is_outlier, named)) if cause.code == "clock" else named in faulty):
                raise Violation("each cause is true", f"{cause} among {self._injected}")

    def _is_outlier(self, name: str) -> bool:
        """A right clock is an outlier too, if at least as many wrong ones agree with each other."""
        walls = [machine.clock.wall_ns() for machine in self._awake()]

        def company(wall_ns: int) -> int:
            return sum(abs(other - wall_ns) < 250 * MS for other in walls)

        own = company(self.machines[name].clock.wall_ns())
        return own < len(walls) and (
            {name} in self._with("clock") or sum(company(each) >= own for each in walls) > own
        )

    def _awake(self) -> list[Machine]:
        return [self.machines[process.machine] for process in self.running() if not process.paused]

    # --- losses

    def _lose_promised(self, verdict: RaftStatus) -> None:
        lost = self._worst_loss(verdict.redundancy)
        self._lose(lost)
        if not self._grants(lease_s=5):
            names = [machine.name for machine in lost]
            raise Violation(
                "the verdict never promises too much", f"no grant without {names}: {self._injected}"
            )

    def _lose_fatal(self, verdict: RaftStatus) -> None:
        """Lose the named nodes in the worst way, because the verdict must allow for that.

        Nodes that the leader does not hear count as lost, so they are lost here too. A snapshot's sender loses its
        power: if only its process died, its kernel could deliver the rest, and the receiver could then be elected.
        """
        without, leader, cut = (
            verdict.redundancy_limit.without,
            self.leader().machine,
            self._with("link", "one way"),
        )
        if without and self._is_certain():
            lost = [each for each in self._awake() if each.name in without or {each.name, leader} in cut]
            self._lose(lost, powerless=self._snapshot_sender)
            if self._grants(lease_s=5):
                raise Violation(
                    "the verdict never promises too little", f"a grant without {without}: {self._injected}"
                )

    def _is_certain(self) -> bool:
        """A full disk takes leases until its fencing tokens run out. Some mixes are fatal only under some leaders."""
        links, disks = self._with("link", "one way"), self._with("failed disk")
        depends_on_the_election = links and (len(self._injected) > 2 or (disks and not self._opted_out))
        return not self._with("full disk") and not depends_on_the_election

    def _stop(self, _verdict: RaftStatus) -> None:
        (machine,) = self._worst_loss(1)
        self._away.add(machine)
        machine.process.request_stop(again=False)
        self.until(lambda: not machine.process.alive or not machine.process.asked, 6 * S)
        if not self._grants(lease_s=5):
            raise Violation(
                "an approved stop halts no grants", f"no grant without {machine.name}: {self._injected}"
            )

    def _worst_loss(self, count: int) -> tuple[Machine, ...]:
        """Usually lose the leader and the healthy nodes, so that the faulty ones must carry on."""
        faulty, leader = set().union(*(names for _, names in self._injected)), self.leader().machine
        losses = list(combinations(self._awake(), count))
        self.world.rng.shuffle(losses)
        if self.world.chance(0.8):
            losses.sort(
                key=lambda lost: sum(2 * (each.name in faulty) - (each.name == leader) for each in lost)
            )
        return losses[0]

    def _lose(self, machines, *, powerless: Machine | None = None) -> None:
        """Lose them under load, so that the survivors' logs differ. `powerless` always loses its power."""
        client = self._load(grants=10)
        self._away.update(machines)
        for machine in machines:
            machine.process.kill(power=self._loses_power() or machine is powerless)
        client.vanish(power=False)
        self.world.run(self.world.now + SAMPLE_VALID_NS)  # Until then, a lost node's clock still counts.

    def _loses_power(self) -> bool:
        """Draw whether a loss takes the whole machine, or only its process."""
        return self.world.chance(0.5)

    def _load(self, grants: int):
        """Start a busy client, and return it once it has had more than this many grants."""
        load = self._behaviour(lease_s=1)
        load.outstanding, load.think_ns, load.hold_ns = 10, (MS, 4 * MS), (MS, 10 * MS)
        self.new_client(load)
        self.until(lambda: self.clients[-1].grants > grants, 5 * S)
        return self.clients[-1]

    def _grants(self, lease_s: int) -> bool:
        """Return whether a new client gets a lock. A lease that is longer than all before needs working disks."""
        self.new_client(self._behaviour(lease_s))
        client = self.clients[-1]
        self.until(lambda: client.grants > 0, GRANTS_WITHIN_NS)
        client.vanish(power=False)
        return client.grants > 0

    def _behaviour(self, lease_s: int) -> Behaviour:
        behaviour = Behaviour.well_behaved(self.world)
        behaviour.keys, behaviour.leases, behaviour.waits, behaviour.extend = 1_000, (lease_s,), (0,), 0.0
        return behaviour
