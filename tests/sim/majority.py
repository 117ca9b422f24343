"""Runs with `recover_with = "majority"`: a hazard, an outage that some hosts do not return from, and healing.

They have their own seeds, from `FIRST_SEED` on. The seed's remainder chooses the first hazard.

Besides safety, they check two properties:
- Once the faults end, every running node serves or joins within a bound (`_make_whole`).
- Another node's return never lengthens a recovery, and neither does this mode when all nodes are back (`late_return`).
"""

import msgspec

from tests.sim.clients.behaviour import Behaviour
from tests.sim.invariants.covers import able_groups, check_covers
from tests.sim.restarts import check_quarantine
from tests.sim.scenario import REMOVED, Scenario
from tests.sim.swarm import Swarm
from tests.sim.world import MS, S, Violation
from ticketing.server.node.membership.rejoin import START_OVER
from ticketing.server.node.membership.replacement import REQUEST_VALID_NS
from ticketing.server.node.state_files import PERMIT, SAVED

FIRST_SEED = 10**12
BEYOND_LEASE_NS = 15 * S
"""Service returns within the longest recent lease plus this."""
WHOLE_WITHIN_NS = 60 * S
"""A node that has recorded a domain in vain waits 30 s before it joins another."""
SILENCE_MIN_NS = 10 * S
FORMING_NS = 5 * S
"""The time for links, clock samples, the proposers' turns, the records and an election."""
CHECK_EVERY_NS = 100 * MS


class MajorityScenario(Scenario):
    def __init__(self, seed, **options) -> None:
        self._opted_out, self._away = set(), set()
        self._longest_s, self._wall_ns, self._formed = 2, 0, set()
        self._calm = True
        """No change of the roster is under way, so every majority must be able to recover."""
        super().__init__(seed, **options)
        self.auto_recover = True

    def _draw_swarm(self) -> Swarm:
        swarm = Swarm(self.world)
        swarm.nodes, swarm.far = self.world.rng.choice((3, 3, 5)), min(swarm.far, 20 * MS)
        swarm.standalone = swarm.tiny = swarm.narrow = swarm.spared = False
        swarm.clients = swarm.lock_clients = swarm.scoped_clients = swarm.snapshot_ns = 0
        swarm.save_cuts = swarm.cut_changes = 0
        swarm.rates_hold = swarm.even_rates = swarm.cuts = swarm.pauses = swarm.sleeps = True
        swarm.resume_ns, swarm.delta_ns = 900 * S, 500 * MS
        return swarm

    def _node_settings(self, machine):
        return msgspec.structs.replace(
            super()._node_settings(machine),
            recover_with_majority=machine not in self._opted_out,
            stored_cover=machine.disk.cover(),
        )

    def start(self, machine) -> None:
        if machine not in self._away:
            super().start(machine)

    def _check_exit(self, process, status, reason) -> None:
        outdated = status == START_OVER and not self._is_needed(process)
        if not (outdated or (status != REMOVED and "for one that did not form" in reason)):
            super()._check_exit(process, status, reason)

    # --- the run

    def run(self) -> None:
        world = self.world
        self.loop_profile.slow_down()
        self._holder = holder = Behaviour.well_behaved(world)
        holder.keys, holder.abandon, holder.waits, holder.think_ns = 1_000, 1.0, (0,), (100 * MS, 600 * MS)
        self.new_client(holder)
        self._watch()
        self._make_whole()
        for hazard in (HAZARDS[world.seed % len(HAZARDS)], world.rng.choice(HAZARDS)):
            world.say("world", "hazard", hazard.__name__)
            hazard(self)
            self._outage()
            if not self._require_service():
                break
            self._make_whole()
        self._check_history()

    def _watch(self) -> None:
        self.world.after(CHECK_EVERY_NS, self._watch)
        newest = max(self.invariants.domains.items(), key=lambda each: each[1].first_token, default=[None])[0]
        leader = self.leader()
        if leader is not None and leader.node.local.domain_id == newest:
            check_covers(self.machines.values(), leader)
            if newest not in self._formed:
                self._formed.add(newest)
                check_quarantine(self, [leader])

    def _pass(self, *choices_ms: int) -> None:
        self.world.run(self.world.now + self.world.rng.choice(choices_ms) * MS)

    def _listed(self) -> list:
        return [self.machine_at(spec.peer) for spec in self.membership.newest().nodes]

    def _followers(self) -> list:
        return [process for process in self.running() if process is not self.leader()]

    def _lease(self, *choices_s: int) -> None:
        self._holder.leases = (self.world.rng.choice(choices_s),)
        self._longest_s = max(self._longest_s, *self._holder.leases)

    def _restart(self, machine, *, power: bool = False) -> None:
        if machine.process is not None:
            machine.process.kill(power=power)
        self.start(machine)

    def _remove(self, machine, how: str) -> None:
        self._away.add(machine)
        if how == "cut":
            for other in self.machines:
                self.network.cut(machine.name, other)
                self.network.cut(other, machine.name)
        elif machine.process is not None and how == "freeze":
            machine.process.freeze()
        elif machine.process is not None:
            machine.process.kill(power=True)

    def _bring_back(self) -> None:
        self._away.clear()
        self.network.heal_all()
        for machine in list(self.machines.values()):
            machine.clock.set_wall(self._wall_ns)
            if machine.process is not None:
                machine.process.shell.fail_disk(0)
                machine.process.frozen = False
                machine.process.resume()
            self.start(machine)

    def _outage(self) -> None:
        """Take a minority away, usually with the leader, and crash some or all of the others."""
        world, machines, leader = self.world, self._listed(), self.leader()
        self._bring_back()
        world.rng.shuffle(machines)
        if world.chance(0.7):
            machines.sort(key=lambda machine: machine.process is not leader)
        absent = world.rng.choice((1, len(machines) // 2))
        for machine in machines[:absent]:
            self._remove(machine, world.rng.choice(("power", "power", "freeze", "cut")))
        for machine in machines[absent:]:
            if machine is machines[-1] or world.chance(0.7):
                self._restart(machine, power=world.chance(0.5))

    def _require_service(self) -> bool:
        """Return False if the outage has interrupted a change, so that it may need an operator."""
        began_ns = self.world.now

        def serves() -> bool:
            leader = self.leader()
            present = leader is not None and self.machines[leader.machine] not in self._away
            return present and self.world.now > began_ns + 2 * S and self._progress.leader_serves()

        self.until(serves, (self._longest_s + 1) * S + BEYOND_LEASE_NS)
        if not serves() and self._calm:
            raise Violation("a majority recovers in time", f"without {sorted(m.name for m in self._away)}")
        return serves()

    def _make_whole(self) -> None:
        def whole() -> bool:
            self.membership.rescue_isolated()
            leader, machines = self.leader(), self._listed()
            if not self._progress.leader_serves() or self.membership.request is not None:
                return False
            voters = set(leader.node.raft.committed_configuration.members())
            nodes = [machine.process.node for machine in machines if machine.process]
            able = {machine for group, _ in able_groups(machines) for machine in group}
            # Read the disks: a node learns only later that its write has finished.
            covers = {(found := machine.disk.cover()) and found.cover.version for machine in machines}
            return voters == {node.member for node in nodes} and able == set(machines) and len(covers) == 1

        domains = set(self.invariants.domains)
        self._bring_back()
        self.until(whole, WHOLE_WITHIN_NS if not self._opted_out else 10 * S)
        while self._opted_out:
            self._restart(self._opted_out.pop())
            self.until(whole, WHOLE_WITHIN_NS)
        if not whole():
            raise Violation("every running node serves or joins", "a node does not vote, or has no cover")
        if domains and self._calm and domains != set(self.invariants.domains):
            raise Violation("a rejoin costs no lock", "another domain has formed")
        self._calm = all(machine in self._listed() for machine in self.membership.moved)

    # --- hazards

    def longer_lease(self) -> None:
        """Only the leader's disk may know of the longest lease, and frames get lost."""
        network = self.network
        network.frame_drop = network.frame_double = network.frame_reorder = self.swarm.frames
        self._fail_disks()
        self._lease(14, 20)
        self._pass(700, 1500, 4000)

    def _fail_disks(self) -> None:
        share = self.world.rng.choice((0.0, 0.5, 1.0, 1.0))
        for process in self._followers():
            if self.world.chance(share):
                process.shell.fail_disk(6 * S)
                self.history.bounds_are_wide = False  # A lease beyond the stored limits gets `B`.

    def raised_tokens(self) -> None:
        """A resume makes the fencing tokens jump, which only some disks take."""
        self._away.update(self._listed())
        for process in self.running():
            process.stop(force=True)
        self._pass(4000)
        self._bring_back()
        while self.leader() is None:
            self._pass(1)
        self._fail_disks()
        self._pass(2000)

    def clocks_set_back(self) -> None:
        self._pass(1000)
        self._wall_ns -= 600 * S

    def roster_change(self) -> None:
        """The outage may come at any step of a resize or a move, the joint configuration included."""
        self._calm = False
        self.membership.change_once()
        self._interrupt_change()

    def _interrupt_change(self) -> None:
        self._fail_disks()
        if self.world.chance(0.4):
            until_ns = self.world.now + 8 * S
            while self.world.now < until_ns and not (
                self.leader() and self.leader().node.raft.configuration.joint
            ):
                self._pass(1)
            self._pass(0, 2, 30, 100)
        else:
            self._pass(3000, 9000)
            self.longer_lease()

    def lost_disk(self) -> None:
        self._calm, machine = False, self.world.rng.choice(self._listed())
        before = machine.disk.cover().directory
        machine.process.kill(power=False)
        machine.disk.lose()
        self.start(machine)
        if machine.process.node.journal.cover.directory == before:
            raise Violation("an emptied directory is a new one", machine.name)
        self._interrupt_change()

    def opt_out(self) -> None:
        self._calm, machine = False, self.world.rng.choice(self._listed())
        self._opted_out.add(machine)
        self._restart(machine)
        self._interrupt_change()

    def form(self) -> None:
        """An operator forms a domain with a new directory, and the disks fail before they take its first cover."""
        self._calm, machines, before = False, self._listed(), len(self.invariants.domains)
        machines[-1].process.kill(power=False)
        machines[-1].disk.lose()
        for machine in machines:
            self._restart(machine)
        self.operator.form(first=True)
        while len(self.invariants.domains) == before:
            self._pass(1)
        self._formed.update(self.invariants.domains)  # `--first` waives the wait.
        self._fail_disks()
        self._pass(2000)

    def interrupted_recovery(self) -> None:
        """The next outage comes while a majority records its domain, or just afterwards."""
        self.longer_lease()
        self._outage()
        self._until_recording()
        self._pass(0, 3, 10, 30, 100, 1000)

    def _until_recording(self):
        until_ns = self.world.now + self._longest_s * S + BEYOND_LEASE_NS
        while self.world.now < until_ns:
            for process in self.running():
                if process.node.bootstrap.protocol.storing:
                    return process
            self._pass(1)
        return None

    def during_quarantine(self) -> None:
        """All nodes recover together, and the outage comes while they wait for a long lease."""
        self._lease(25)
        self._pass(1500)
        for machine in self._listed():
            self._restart(machine)
        self._pass(3000, 5000)

    def late_proposal(self) -> None:
        """The old domain revives and grants while a proposer waits for its disk, and then falls silent again."""
        self._lease(8)
        self._pass(1000)
        machines = self._listed()
        half = len(machines) // 2
        for machine in machines[-half:]:
            self._remove(machine, "cut")
        for machine in machines[:half]:
            self._restart(machine)
        if proposer := self._until_recording():
            proposer.shell.fail_disk(7 * S)
            self.network.heal_all()
            self._pass(5000)
            for machine in machines[-half:]:
                self._remove(machine, "cut")
            self._pass(4000)

    def bystander(self) -> None:
        """After a power cut, one node runs but cannot take part: its disk is new and has a permit, or has failed."""
        world, machines = self.world, self._listed()
        self._lease(2, 14)
        self._pass(1500)
        odd, failed_ns = world.rng.choice(machines), world.rng.choice((0, 0, 8 * S, 35 * S))
        for machine in machines:
            machine.process.kill(power=True)
        if not failed_ns:
            odd.disk.lose(but=PERMIT)
        for machine in machines:
            self.start(machine)
        odd.process.shell.fail_disk(failed_ns)
        healed_ns = world.now + failed_ns
        self._require_service()
        world.run(max(world.now, healed_ns))
        self._make_whole()

    def late_return(self) -> None:
        """All nodes end. A majority starts at once, and the others at some time during its wait."""
        self._close_open_moves()
        world, machines = self.world, self._listed()
        world.rng.shuffle(machines)
        late, early = machines[: len(machines) // 2], machines[len(machines) // 2 :]
        self._end_after_a_long_lease(clean=world.chance(0.6))
        lease_s = max(machine.disk.cover().cover.lease_s for machine in early)
        alone_ns = world.now + max(SILENCE_MIN_NS, lease_s * S)
        self._away = set(late)
        for machine in early:
            self.start(machine)
        self._pass(3000, 12_000, 18_000)
        self._away.clear()
        # Without this mode, the nodes would wait for the longest of these bounds.
        bounds = [machine.disk.lease_bound(machine.clock.elapsed_ns()) for machine in machines]
        together_ns = world.now + max(bound.remaining_ns for bound in bounds)
        for machine in late:
            self.start(machine)
        deadlines = {"a return": alone_ns, "the mode": together_ns}
        if world.chance(0.3):
            # Nobody knows of the fault until a proposal has failed, and the next one leaves it its time.
            late[0].process.shell.fail_disk(alone_ns + 15 * S - world.now)
            deadlines = {"a return": max(alone_ns, world.now + SILENCE_MIN_NS + S)}
        what = min(deadlines, key=deadlines.get)
        self.until(self._progress.leader_serves, deadlines[what] + FORMING_NS - world.now)
        if not self._progress.leader_serves():
            raise Violation(f"{what} never lengthens a recovery", f"it was due at {deadlines[what] / S:.1f}")
        self._make_whole()

    def _close_open_moves(self) -> None:
        """A move that commits later would change which hosts "all nodes" are."""
        if not self._calm:
            self.membership.stop_unfinished_moves()
            self.world.run(self.world.now + REQUEST_VALID_NS + S)  # The leader may still add it as a learner.
            self._make_whole()

    def _end_after_a_long_lease(self, *, clean: bool) -> None:
        """A clean stop stores that the lease was released, and the covers only that it was recent."""
        self._holder.abandon = 0.0
        self._lease(30)
        self._pass(2000)
        self._lease(1)
        self._pass(2000)
        self._holder.abandon = 1.0
        self._away.update(self._listed())
        for process in self.running():
            process.stop(force=True) if clean else process.kill(power=True)
        self._pass(500)
        for machine in self._listed():
            machine.disk.files.pop(SAVED, None)


HAZARDS = (
    MajorityScenario.longer_lease,
    MajorityScenario.raised_tokens,
    MajorityScenario.clocks_set_back,
    MajorityScenario.roster_change,
    MajorityScenario.lost_disk,
    MajorityScenario.opt_out,
    MajorityScenario.form,
    MajorityScenario.interrupted_recovery,
    MajorityScenario.during_quarantine,
    MajorityScenario.late_proposal,
    MajorityScenario.bystander,
    MajorityScenario.late_return,
)


def seed_with(hazard: str, number: int) -> int:
    """Return one of the seeds that begin with this hazard."""
    return FIRST_SEED + number * len(HAZARDS) + HAZARDS.index(getattr(MajorityScenario, hazard))
