"""Executes a plan: injects each round of faults, waits for recovery, and records what happened."""

import asyncio
import contextlib
import json
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Sequence
from random import Random
from typing import Any

from tests.processes.chaos.cluster import ChaosCluster
from tests.processes.chaos.faults import FAULTS, Skipped
from tests.processes.chaos.forwarder import Paths
from tests.processes.chaos.liveness import Timeline, majority
from tests.processes.chaos.machines import REMOVED, Machine
from tests.processes.chaos.plan import Fault, Plan, Round
from tests.processes.workload.process import Client
from tests.support.namespaces import Network

ROUND_S = 420.0
"""A round that takes longer than this has hung."""
RECOVERY_S = 90.0
"""Every node must be a voter again within this time after a round."""
SUPERVISE_EVERY_S = 0.05
CLOCK_SEEN_S = 2.5
"""A process notices a change of its faked clock within this time."""
IN_RANGE_S = 0.15
"""The largest wall-clock offset that counts as healthy: Δ/2 minus a margin for measurement error."""
RATE_IN_RANGE = 0.9995
WITNESS_S = 250
"""The longest lease. Faults and recovery together take less."""


class Nemesis:
    """Runs the rounds, and selects victims for the fault functions."""

    def __init__(
        self,
        cluster: ChaosCluster,
        network: Network,
        clients: Sequence[Client],
        plan: Plan,
        paths: Paths,
        log: Callable[[str], None],
    ) -> None:
        self.cluster = cluster
        self.network = network
        self.clients = list(clients)
        self.bad_paths: Counter[tuple[str, str]] = Counter()
        self.moving: Machine | None = None
        """The host of a voter that is about to be removed."""
        self.timeline = Timeline()
        self.injected: Counter[str] = Counter()
        self.skipped: Counter[str] = Counter()
        self.violations: list[str] = []
        self.active = True
        self.rounds = 0
        self.longest_recovery_s = 0.0
        self._plan = plan
        self._paths = paths
        self._log = log
        self._noted: list[tuple[float, str]] = []
        self.began = time.monotonic()
        cluster.on_poll = self.changed

    def note(self, text: str) -> None:
        """Add a line to the run's log."""
        self.note_at(time.monotonic(), text)

    def note_at(self, at: float, text: str) -> None:
        """Add a line with an explicit time."""
        line = f"{at - self.began:9.3f} {text}"
        self._noted.append((at, line))
        self._log(line)

    def noted(self, begin: float, end: float) -> list[str]:
        """Return the log lines of an interval."""
        return [line for at, line in sorted(self._noted) if begin <= at <= end]

    # --- victims

    def living(self) -> list[Machine]:
        """Hosts whose node runs."""
        return [machine for machine in self.cluster.node_hosts if machine.running]

    def leader(self) -> Machine:
        """Return the leader's machine, or raise `Skipped` if there is none."""
        leader = self.cluster.leader()
        if leader is None or not leader.running:
            raise Skipped("there is no leader")
        return leader

    def victim(self, fault: Fault) -> Machine:
        """Return the running node that has the role named by the fault."""
        living = self.living()
        if not living:
            raise Skipped("no node is running")
        leader = self.cluster.leader()
        if fault.victim == "leader" and leader in living:
            return leader
        if fault.victim.startswith("follower-"):
            followers = [machine for machine in living if machine is not leader] or living
            return followers[int(fault.victim.removeprefix("follower-")) % len(followers)]
        return Random(f"{fault}").choice(living)

    def pair(self, fault: Fault) -> tuple[Machine, Machine]:
        """Return the victim and another node."""
        one = self.victim(fault)
        others = [machine for machine in self.cluster.node_hosts if machine is not one]
        return one, Random(f"{fault}").choice(others)

    def spare(self) -> Machine:
        """A host without a node."""
        for machine in self.cluster.machines.values():
            if machine.node_name is None and not machine.running:
                return machine
        raise Skipped("there is no spare host")

    def some_clients(self, draw: int) -> list[Client]:
        """Return at least one client, but not all."""
        rng = Random(draw)
        return rng.sample(self.clients, rng.randint(1, max(1, len(self.clients) - 1)))

    def everybody(self) -> list[str]:
        """All machines but the operator's."""
        return [
            *(machine.name for machine in self.cluster.node_hosts),
            *(client.name for client in self.clients),
        ]

    def slow_path(self, source: str, target: str, **path: Any) -> None:
        """Configure a path in the forwarder."""
        self._paths.set_path(self.network.address(source), self.network.address(target), **path)

    # --- availability

    def changed(self) -> None:
        """Re-evaluate whether a majority could serve."""
        self.timeline.note(time.monotonic(), self._could_serve())

    def _could_serve(self) -> bool:
        fit = [machine.name for machine in self.cluster.node_hosts if self._fit(machine)]
        living_clients = [client.name for client in self.clients if client.running and not client.paused]
        bad = self.bad_paths
        leader = self.cluster.leader()
        return majority(
            fit,
            self.cluster.nodes,
            lambda one, other: bad[one, other] <= 0 and bad[other, one] <= 0,
            lambda node: any(bad[node, client] <= 0 and bad[client, node] <= 0 for client in living_clients),
            leader.name if leader is not None else None,
        )

    def _fit(self, machine: Machine) -> bool:
        return (
            machine.running
            and not machine.paused
            and not machine.limited
            and machine is not self.moving
            and self.cluster.votes(machine)
            and machine.rate >= RATE_IN_RANGE
            and abs(machine.offset_s) <= IN_RANGE_S
            and time.monotonic() > machine.clock_set_at + CLOCK_SEEN_S
        )

    # --- execution

    async def supervise(self) -> None:
        """Act as the service supervisor, and report unexpected exits as violations."""
        while True:
            for machine in self.cluster.machines.values():
                ending = machine.supervise(time.monotonic())
                if ending is not None:
                    self.changed()
                    self.note(f"{machine} ended with {ending.status} ({ending.cause or 'by itself'})")
                    if not ending.cause:
                        self.violations.append(
                            f"{machine} exited unexpectedly with status {ending.status}:\n{machine.log_tail()}"
                        )
                    elif ending.status == REMOVED and "replaced" not in ending.cause:
                        self.violations.append(f"{machine} was removed without being replaced")
            for client in self.clients:
                client.supervise()
            await asyncio.sleep(SUPERVISE_EVERY_S)

    async def inject_until(self, until: float) -> None:
        """Run rounds until the deadline or the first violation."""
        while time.monotonic() < until and not self.violations:
            planned = self._plan.next_round()
            stops = any(fault.kind == "stop" for fault in planned.faults)
            async with self._losing_nothing() if stops else contextlib.nullcontext():
                await self._round(planned)

    @contextlib.asynccontextmanager
    async def _losing_nothing(self) -> AsyncIterator[None]:
        """Check that a held lock and every member outlive the block."""
        cluster, key = self.cluster, f"witness-{self.rounds}"
        members = await cluster.members(RECOVERY_S)
        grant = await cluster.run("acquire", key, "--lease", str(WITNESS_S), "-o", "json", must=True)
        yield
        if self.violations:
            return
        if await cluster.members(RECOVERY_S) != members:
            self.violations.append(f"in round {self.rounds} a node that stopped cleanly did not resume")
        # Only the holder's fencing token releases a lock.
        released = await cluster.run("release", key, json.loads(grant.out)["token"])
        if released.status:
            self.violations.append(f"round {self.rounds} lost a held lock: {released.error}")

    async def _round(self, planned: Round) -> None:
        self.rounds += 1
        self.note(f"round {planned.number}: {len(planned.faults)} faults")
        tasks = [asyncio.create_task(self._inject(fault)) for fault in planned.faults]
        try:
            async with asyncio.timeout(ROUND_S):
                await asyncio.gather(*tasks)
        except TimeoutError:
            self.violations.append(f"round {planned.number} did not finish")
            return
        finally:
            for task in tasks:
                task.cancel()
        await self.recover()
        await asyncio.sleep(planned.calm_s)

    async def _inject(self, fault: Fault) -> None:
        await asyncio.sleep(fault.at_s)
        self.note(str(fault))
        try:
            await FAULTS[fault.kind](self, fault)
        except Skipped as reason:
            self.skipped[fault.kind] += 1
            self.note(f"{fault.kind} skipped: {reason}")
        except AssertionError as error:
            self.violations.append(f"{fault}: {error}")
        else:
            self.injected[fault.kind] += 1
            self.note(f"{fault.kind} is over")

    async def recover(self) -> None:
        """Restart stopped nodes and wait until all are voters."""
        began = time.monotonic()
        for machine in self.cluster.node_hosts:
            if not machine.running and not machine.wanted:
                machine.start()
        if not await self.cluster.until_complete(RECOVERY_S):
            self.violations.append(f"after round {self.rounds} a node did not rejoin within {RECOVERY_S:g} s")
        self.longest_recovery_s = max(self.longest_recovery_s, time.monotonic() - began)
        self.note(f"recovered after {time.monotonic() - began:.2f} s, led by {self.cluster.leader()}")
