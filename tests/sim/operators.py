"""Simulated operator commands, on a running cluster and after quorum loss."""

from typing import Any

from tests.sim.membership import Membership
from tests.sim.world import MS, S, Violation
from ticketing.server.node.errors import CannotError
from ticketing.server.node.state_files import RECORD
lazy from tests.sim.faults import Faults
lazy from tests.sim.process import Process
lazy from tests.sim.scenario import Scenario

REVOKE_TRIES = 4
ASK_AGAIN_NS = 5 * S
DISTURBED_MAX = 2


class Operator:
    def __init__(self, scenario: Scenario) -> None:
        self._scenario = scenario
        self.world = scenario.world
        self._rng = scenario.world.rng
        self._commands = 0
        self.membership = Membership(scenario)
        self._forming = False
        self.formed = False
        """Whether the operator has run `form`."""
        self._domains_before = 0
        self.disturbed: list[str] = []
        """Machines whose process was killed during that bootstrap."""

    def begin(self, faults: Faults) -> None:
        """Issue random commands until the healing phase."""
        swarm = self._scenario.swarm
        faults.every(swarm.revokes, self._revoke)
        faults.every(swarm.transfers, self._transfer)
        faults.every(swarm.overtakes, self._bounce_leadership)
        self.membership.begin(faults)

    def next_command(self) -> str:
        self._commands += 1
        return f"command-{self._commands}"

    # --- locks

    def _revoke(self) -> None:
        """Revoke a random grant, sometimes with an outdated fencing token."""
        leader = self._scenario.leader()
        if leader is None or leader.node.state is None:
            return
        held = leader.node.state.table.held
        if not held:
            return
        key, grant = list(held.items())[self._rng.randrange(len(held))]
        key = key.partition(b" ")[0]  # Operators name a permit by its semaphore.
        token = grant.token if self._rng.random() < 0.9 else grant.token - 1
        self._scenario.history.revoked.setdefault(token, self.world.now)
        self._try_to_revoke(key, token, self.next_command(), 1)

    def _try_to_revoke(self, key: bytes, token: int, command: str, tries: int) -> None:
        leader = self._scenario.leader()
        if leader is None or tries > REVOKE_TRIES:
            return

        def again() -> None:
            wait = self._rng.choice((1, 500, 3000)) * MS
            self.world.after(wait, lambda: self._try_to_revoke(key, token, command, tries + 1))

        def finished(outcome: dict[str, Any] | None) -> None:
            self.world.say("operator", "result", f"{command}: {outcome}")
            state = leader.node.state
            if outcome is None:
                again()
            elif state is not None:
                held = state.table.held.find(key, token)
                if held is not None:
                    raise Violation("revoked grant is gone", f"{leader.name}: {token} of {key!r}: {outcome}")
                if self._rng.random() < 0.2:
                    again()

        def act() -> None:
            try:
                leader.node.operations.revoke(
                    key, token, command_id=command, who="somebody", why="a reason", done=finished
                )
            except CannotError as error:
                if error.code == "id_used":
                    raise Violation("revoked grant is gone", f"{leader.name}: {token}: {error}") from error
                again()

        self.world.say("operator", "revoke", f"{token} of {key!r} at {leader.name}: {command}")
        leader.call(act)

    # --- members

    def command(self, process: Process, what: str, act: Any) -> None:
        def run() -> None:
            try:
                act(process.node.operations)
                self.world.say("operator", what, f"at {process.name}")
            except CannotError as error:
                self.world.say("operator", what, f"at {process.name}: {error.code} {error}")

        process.call(run)

    def _transfer(self) -> None:
        leader = self._scenario.leader()
        if leader is not None:
            spec = self._rng.choice([None, *leader.node.local.settings.names])
            self.command(leader, "transfer", lambda operations: operations.transfer(spec))

    def _bounce_leadership(self) -> None:
        """Transfer leadership away and back while a third node's response to the old term is delayed."""
        scenario, rng = self._scenario, self._rng
        leader = scenario.leader()
        if leader is None or leader.node.raft is None:
            return
        voters = leader.node.raft.configuration.voters
        others = [p for p in scenario.running() if p is not leader and p.node.member in voters]
        if len(others) < 2:
            return
        rng.shuffle(others)
        path = others[0].machine, leader.machine
        target, home = scenario.machines[others[1].machine].spec, scenario.machines[leader.machine].spec
        scenario.network.latency[path] = (200 * MS, 700 * MS)
        self.command(leader, "transfer", lambda operations: operations.transfer(target.name))

        def back() -> None:
            scenario.network.latency.pop(path, None)
            interim = scenario.leader()
            if interim is not None and interim is not leader:
                self.command(interim, "transfer", lambda operations: operations.transfer(home.name))

        self.world.after(rng.choice((20, 60, 150)) * MS, back)

    # --- quorum loss

    def end_domain(self) -> None:
        """Cut the power of enough machines to lose the majority."""
        scenario = self._scenario
        running = scenario.running()
        self._rng.shuffle(running)
        more = self._rng.randrange(len(running)) if running else 0
        for process in running:
            if not scenario.majority_alive():
                more -= 1
                if more < 0:
                    break
            process.kill(power=True)

    def _disturb(self, name: str) -> None:
        """Sometimes kill a process while a domain is being recorded, leaving it half formed."""
        scenario = self._scenario
        if (
            name != RECORD
            or not self._forming
            # A rejoining process writes the same file, but that is not a bootstrap.
            or len(scenario.invariants.domains) > self._domains_before
            or len(self.disturbed) >= DISTURBED_MAX
            or self._rng.random() < 0.8
        ):
            return
        victim = self._rng.choice(scenario.running())
        machine = scenario.machines[victim.machine]
        self.disturbed.append(machine.name)

        def kill() -> None:
            victim.kill(power=self._rng.random() < 0.5)
            self.world.after(self._rng.choice((50, 2000)) * MS, lambda: scenario.start(machine))

        self.world.after(self._rng.choice((0, 1, 20)) * MS, kill)

    def started(self, process: Process) -> None:
        """Hook into a new process."""
        process.shell.on_store = self._disturb

    def skip_long_quarantine(self) -> None:
        """Run `form --first` during a countdown that would make the run too long."""
        leader = self._scenario.leader()
        if leader is not None and leader.node.state.quarantine_left_ns(leader.clock.elapsed_ns()) > 30 * S:
            self._scenario.history.apart = True
            leader.call(lambda: leader.node.form(first=True, first_token=0))

    def form(self, *, first: bool) -> None:
        """Repeat `form` until a new domain exists. The old domain must be lost already."""
        scenario = self._scenario
        before = self._domains_before = len(scenario.invariants.domains)
        self._forming = self.formed = True
        scenario.history.apart |= first
        floor = self._rng.choice((0, 0, 1 << 59))

        def ask() -> None:
            if len(scenario.invariants.domains) > before and scenario.majority_alive():
                self._forming = False
                if first:  # An automatic recovery may have formed the domain instead, with its quarantine.
                    self.skip_long_quarantine()
                return
            self.membership.stop_unfinished_moves()
            process = scenario.machine_at(self.membership.newest().nodes[0].client).process
            if process is not None and process.alive and not process.stopping:

                def act() -> None:
                    refused = process.node.form(first=first, first_token=floor)
                    self.world.say("operator", "form", f"at {process.name}: {refused or 'under way'}")

                process.call(act)
            self.world.after(ASK_AGAIN_NS, ask)

        ask()
