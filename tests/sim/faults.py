"""Inject faults at the rates that the run's `Swarm` gives."""

from collections.abc import Callable

from tests.sim.quorum import majority
from tests.sim.swarm import LONGEST_PAUSE_NS, RHO_PPB, SLEEPS_NS
from tests.sim.world import MS, S
from ticketing.server.node.state_files import PERMIT
lazy from tests.sim.process import Process
lazy from tests.sim.scenario import Scenario

UNNOTICED_NS = 1200 * MS
"""How long a leader may count a killed process as alive."""
UNREAD_NS = 75 * MS
"""Longer than the heartbeat interval, so a path with this delay always has a response in flight."""


class Faults:
    """The fault injector of one run. It stops when the healing phase begins."""

    def __init__(self, scenario: Scenario) -> None:
        self._scenario = scenario
        self.world = scenario.world
        self.network = scenario.network
        self.swarm = scenario.swarm
        self.machines = scenario.machines
        self.clients = scenario.clients
        self._bad_disk = self.world.rng.choice(list(self.machines))
        """The machine that loses its disk."""
        self._killed_ns = -UNNOTICED_NS

    def every(self, per_minute: float, what: Callable[[], None]) -> None:
        """Schedule a callback at random times, at this mean rate per minute."""
        if not per_minute:
            return
        mean_ns = 60 * S / per_minute

        def happen() -> None:
            if not self._scenario.healing:
                what()
                self.world.after(int(self.world.rng.expovariate(1) * mean_ns) + 1, happen)

        self.world.after(int(self.world.rng.expovariate(1) * mean_ns) + 1, happen)

    def begin(self) -> None:
        swarm, network = self.swarm, self.network
        self.every(swarm.kills, self._kill)
        self.every(swarm.pauses, self._pause)
        self.every(swarm.stalls, self._stall)
        self.every(swarm.sleeps, self._sleep)
        self.every(swarm.cuts, self._cut)
        self.every(swarm.isolations, self._isolate)
        self.every(swarm.slow, self._slow)
        self.every(swarm.clock_faults, self._clock_fault)
        self.every(swarm.stops, self._stop)
        self.every(swarm.vanish, self._vanish)
        self.every(swarm.deaf, self._pause_client_reads)
        self.every(swarm.gate_swings, self._swing)
        self.every(swarm.blinded, self._hide_clock_steps)
        self.every(swarm.outages, self._scenario.resumes.stop_some)
        network.frame_drop = network.frame_double = network.frame_reorder = swarm.frames

    def _victim(self) -> Process | None:
        """Choose a running process, with a bias towards the leader."""
        rng = self.world.rng
        leader = self._scenario.leader()
        if leader is not None and rng.random() < 0.4:
            return leader
        running = self._scenario.running()
        return rng.choice(running) if running else None

    def _kill(self) -> None:
        victim, world = self._victim(), self.world
        if victim is None or not self._may_lose(victim):
            return
        victim.kill(power=world.chance(self.swarm.power))
        self._killed_ns = world.now
        machine = self.machines[victim.machine]
        if machine.name == self._bad_disk and world.chance(self.swarm.lost_disk):
            # Sometimes keep the used permit. It must not form a second domain.
            machine.disk.lose(but=PERMIT if world.chance(0.5) else "")
            world.say(machine.name, "disk lost")
        world.after(
            world.between(50 * MS, world.rng.choice((200, 2000, 15_000)) * MS),
            lambda: self._scenario.start(machine),
        )

    def _may_lose(self, victim: Process) -> bool:
        if self.swarm.spared:
            return self._scenario.majority_stays(without=lambda process: process is victim)
        if self.swarm.standalone or not self.swarm.spares_majority:
            return True
        raft = victim.node.raft
        if raft is None or not self._scenario.majority_alive():
            return True
        running = [
            process.node.raft.me
            for process in self._scenario.running()
            if process.node.raft is not None
            and not process.stopping
            and process.wakes_ns <= self.world.now + LONGEST_PAUSE_NS
        ]
        return majority(lambda voter: voter in running and voter != raft.me, raft.configuration)

    def _pause(self) -> None:
        victim, world = self._victim(), self.world
        if victim is not None:
            if victim is self._scenario.leader():
                self._scatter_clients()
            victim.pause(world.rng.choice((5, 60, 200, 500, 1000, 3000, 8000)) * MS)

    def _stall(self) -> None:
        """Pause the leader for longer than an election timeout."""
        leader = self._scenario.leader()
        if leader is not None:
            self._scatter_clients()
            for_ns = self.world.rng.choice((450, 700, 1000, 1500)) * MS
            if not (self.world.chance(0.3) and self._fail_during_stall(leader, for_ns)):
                leader.pause(for_ns)

    def _sleep(self) -> None:
        """Pause a process for a long time, sometimes together with its kernel."""
        victim, world = self._victim(), self.world
        if victim is None or victim.paused or not (self._may_lose(victim) or world.chance(0.1)):
            return
        for_ns = world.rng.choice(SLEEPS_NS)
        victim.pause(for_ns)
        if world.chance(0.5):
            others = [name for name in self._ends() if name != victim.machine]
            self._partition(victim.machine, others, both_ways=True, for_ns=for_ns)

    def _fail_during_stall(self, leader: Process, for_ns: int) -> bool:
        """During a leader's stall, power off a voter whose response is unread and signal another one.

        Return False if the cluster cannot spare a voter.
        """
        world = self.world
        others = [process for process in self._scenario.running() if process is not leader]
        world.rng.shuffle(others)
        if len(others) < 2 or self.swarm.spared or not self._may_lose(others[0]):
            return False
        dying, leaving, *_ = others
        machine = self.machines[dying.machine]
        path = dying.machine, leader.machine
        self.network.latency[path] = (UNREAD_NS, UNREAD_NS)

        def stall() -> None:
            self.network.latency.pop(path, None)
            if not self._scenario.healing:
                leader.pause(for_ns)
                world.after(world.between(UNREAD_NS, for_ns), fail)

        def fail() -> None:
            if not self._scenario.healing:
                dying.kill(power=True)
                leaving.stop()
                world.after(world.between(1 * S, 4 * S), lambda: self._scenario.start(machine))

        world.after(UNREAD_NS, stall)
        return True

    def _ends(self) -> list[str]:
        return [*self.machines, *(client.name for client in self.clients)]

    def _cut(self) -> None:
        """Partition one machine from some others, in one direction or both."""
        world, network, rng = self.world, self.network, self.world.rng
        leader = self._scenario.leader()
        victim = rng.choice(list(self.machines))
        if leader is not None and rng.random() < 0.5:
            victim = leader.machine
        others = [name for name in self._ends() if name != victim]
        among = rng.randrange(4)
        if among == 0:
            others = [rng.choice(others)]
        elif among == 1:
            others = [name for name in self.machines if name != victim]
        elif among == 2:
            others = [name for name in others if rng.random() < 0.5]
        kind = rng.randrange(3)
        pairs = [(victim, other) for other in others] if kind != 1 else []
        pairs += [(other, victim) for other in others] if kind != 0 else []
        for pair in pairs:
            network.cut(*pair)
        world.say("network", "cut", f"{victim} {('from it', 'to it', 'both ways')[kind]}: {' '.join(others)}")

        def heal() -> None:
            for pair in pairs:
                network.heal(*pair)
            world.say("network", "heal", victim)

        world.after(rng.choice((50, 300, 1000, 4000, 12000)) * MS, heal)

    def _isolate(self) -> None:
        """Partition the leader, alone or with one peer, but keep its clients connected."""
        rng = self.world.rng
        leader = self._scenario.leader()
        if leader is None:
            return
        self._scatter_clients()
        others = [name for name in self.machines if name != leader.machine]
        if rng.random() < 0.3:
            others.remove(rng.choice(others))
        self._partition(leader.machine, others, both_ways=rng.random() < 0.7, for_ns=0)

    def change_proposed(self, leader: Process) -> None:
        """Sometimes disturb a leader that has appended a configuration change but not replicated it."""
        rng = self.world.rng
        self._stop_outgoing(leader)
        if self.swarm.cut_changes and not self._scenario.healing and rng.random() < self.swarm.cut_changes:
            if rng.random() < 0.3:
                self._kill_soon(leader, rng.choice((0, 1, 5, 20, 60)) * MS)
                return
            others = [name for name in self.machines if name != leader.machine]
            if rng.random() < 0.4:
                others.remove(rng.choice(others))
            self._partition(leader.machine, others, both_ways=True, for_ns=rng.choice((300, 900, 1500)) * MS)

    def _stop_outgoing(self, leader: Process) -> None:
        """Stop a live outgoing voter just as its removal is proposed, and delay the commit.

        Few changes remove a live voter, so most of them get this fault, also while the cluster heals.
        """
        raft, latency = leader.node.raft, self.network.latency
        assert raft is not None
        removed = set(raft.committed_configuration.outgoing) - set(raft.configuration.members())
        running = self._scenario.running()
        outgoing = [process for process in running if process.node.member in removed]
        if not outgoing or self.world.chance(0.3):
            return
        paths = [(process.machine, leader.machine) for process in running if process not in outgoing]
        latency.update(dict.fromkeys(paths, (150 * MS, 250 * MS)))
        self.world.after(250 * MS, lambda: [latency.pop(path, None) for path in paths] and None)
        for process in outgoing:
            self._ask_to_stop(process)

    def _kill_soon(self, leader: Process, within_ns: int) -> None:
        """Kill the leader at a random step of the change."""
        machine = self.machines[leader.machine]

        def kill() -> None:
            if leader.alive and not self._scenario.healing and self._may_lose(leader):
                leader.kill(power=self.world.chance(self.swarm.power))
                self._killed_ns = self.world.now
                self.world.after(self.world.between(50 * MS, 2 * S), lambda: self._scenario.start(machine))

        self.world.after(self.world.between(0, within_ns), kill)

    def _scatter_clients(self) -> None:
        if self.swarm.wander:
            for client in self.clients:
                if self.world.rng.random() < self.swarm.wander:
                    client.wander()

    def _partition(self, machine: str, others: list[str], *, both_ways: bool, for_ns: int) -> None:
        world, network, rng = self.world, self.network, self.world.rng
        pairs = [(machine, other) for other in others]
        if both_ways:
            pairs += [(other, machine) for other in others]
        for pair in pairs:
            network.cut(*pair)
        world.say("network", "isolate", f"{machine} from {' '.join(others)}")

        def heal() -> None:
            for pair in pairs:
                network.heal(*pair)
            world.say("network", "heal", machine)

        world.after(for_ns or rng.choice((500, 900, 1500, 4000 if self.swarm.long else 700)) * MS, heal)

    def _hide_clock_steps(self) -> None:
        """Slow the leader's links until clock samples are discarded, and step most other clocks."""
        world, network, rng = self.world, self.network, self.world.rng
        leader = self._scenario.leader()
        if leader is None:
            return
        others = [name for name in self.machines if name != leader.machine]
        pairs = [(leader.machine, other) for other in others] + [(other, leader.machine) for other in others]
        for pair in pairs:
            network.latency[pair] = (135 * MS, 160 * MS)
        rng.shuffle(others)
        size = rng.choice((-1, 1)) * rng.choice((600, 5000)) * MS
        for name in others[: len(others) // 2 + 1]:
            self.machines[name].clock.step(size)
        world.say("network", "blind", f"{leader.machine}; {' '.join(others)} set by {size // MS} ms")

        def heal() -> None:
            for pair in pairs:
                network.latency.pop(pair, None)

        world.after(rng.choice((3500, 6000)) * MS, heal)

    def _slow(self) -> None:
        world, network, rng = self.world, self.network, self.world.rng
        one, other = rng.choice(list(self.machines)), rng.choice(self._ends())
        high = rng.choice((5, 50, 300, 1000)) * MS
        network.latency[one, other] = (high // 4, high)
        world.say("network", "slow", f"{one} -> {other} {high // MS} ms")
        world.after(rng.choice((1000, 5000)) * MS, lambda: network.latency.pop((one, other), None) and None)

    def _clock_fault(self) -> None:
        rng = self.world.rng
        machine = self.machines[rng.choice(list(self.machines))]
        size = rng.choice((-1, 1)) * rng.choice((2, 100, 300, 2000, 3600_000)) * MS
        machine.clock.step(size)
        self.world.say(machine.name, "wall clock", f"set by {size // MS} ms")
        if rng.random() < 0.3:
            most = RHO_PPB // 2 if self.swarm.even_rates else RHO_PPB
            machine.clock.set_rate(rng.randint(-most, most))

    def _swing(self) -> None:
        """Step a wall clock by about Δ/2 and back, so that the gate closes and opens during hand-overs."""
        rng = self.world.rng
        machine = self.machines[rng.choice(list(self.machines))]
        size = rng.choice((-1, 1)) * rng.choice((150, 200, 240, 260, 400)) * MS
        machine.clock.step(size)

        def back() -> None:
            if not self._scenario.healing:
                machine.clock.step(-size)

        self.world.after(rng.choice((1, 20, 200, 1500)) * MS, back)

    def _stop(self) -> None:
        """Stop one or two nodes, even if the majority needs them. The leader must serialize the stops."""
        victim = self._victim()
        if victim is not None and (self.swarm.spared or self._may_lose(victim) or self.world.chance(0.3)):
            self._ask_to_stop(victim)
            if self.world.chance(0.2):
                self._ask_to_stop(self.world.rng.choice(self._scenario.running()))

    def _ask_to_stop(self, process: Process) -> None:
        if self.swarm.spared and self.world.now - self._killed_ns < UNNOTICED_NS:
            return
        if self.world.chance(self.swarm.asks):
            process.request_stop(again=self.world.chance(0.5))
        else:
            process.stop()

    def _pause_client_reads(self) -> None:
        rng = self.world.rng
        client = rng.choice(self.clients)
        if client.alive and client.ready:
            client.stop_listening()
            self.world.after(rng.choice((20, 300, 1500, 4000)) * MS, client.listen)

    def _vanish(self) -> None:
        rng = self.world.rng
        client = rng.choice(self.clients)
        if client.alive and rng.random() < 0.5:
            client.vanish(power=rng.random() < 0.5)
            self._scenario.new_client()
