"""The four parts of the rush. Each adds its measurements to the results."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Sequence
from typing import NamedTuple

from benchmarks.results import Results
from benchmarks.rush import plan
from benchmarks.rush.measure import Shops, measure, open_shops
from benchmarks.systems.ours import ThreeNodes
from benchmarks.systems.system import System


class Run(NamedTuple):
    """One part. Only `rush_clients` uses `clients` and `waits_s`."""

    results: Results
    part: str
    rounds: int
    seconds: float
    clients: Sequence[plan.Client] = plan.ALL_CLIENTS
    waits_s: Sequence[float] = plan.WAITS_S

    def record(
        self, number: int, system: System, shops: Shops, load: plan.Load, client: plan.Client = plan.PYTHON
    ) -> float:
        """Measure a load for round `number`, and return its sales a second."""
        stats = measure(system, shops, load, self.seconds, crash=self.part == plan.CRASH)
        labels = {"system": system.name, "client": client.name, "round": number, "seconds": self.seconds}
        self.results.add("rushes", self.part, labels | load._asdict() | stats)
        shown = ", ".join(
            f"{name} {value:g}" for name, value in stats.items() if value or name == "sales_per_s"
        )
        print(f"{system.name}, {client.name}, {load.rate}/s, wait {load.wait_s:g} s: {shown}", flush=True)
        return stats["sales_per_s"]


def peers(run: Run) -> None:
    with contextlib.ExitStack() as stack:
        systems = [stack.enter_context(system()) for system in plan.CHART_SYSTEMS]
        shops = {system: stack.enter_context(open_shops(system)) for system in systems}
        for number in range(run.rounds):
            for load in plan.CHART:
                for system in systems[:: -1 if number % 2 else 1]:
                    run.record(number, system, shops[system], load)


def clients(run: Run) -> None:
    with ThreeNodes() as system:
        for client in run.clients:
            with open_shops(system, client) as shops:
                for number in range(run.rounds):
                    for load in (plan.CALM, *(plan.Load(client.rate, wait_s) for wait_s in run.waits_s)):
                        run.record(number, system, shops, load, client)


def free_keys(run: Run) -> None:
    """Raise the load until it is no longer sustainable, and then go well beyond the peak rate."""
    with ThreeNodes() as system, open_shops(system) as shops:
        for number in range(run.rounds):
            peak = 1.0
            for load in plan.FREE_STEPS:
                peak = max(peak, run.record(number, system, shops, load))
                if peak < plan.SUSTAINED * load.rate:
                    break
            for _ in range(plan.OVERLOADS_MAX):  # A slow step can hide the real peak.
                overload = load._replace(rate=round(plan.OVERLOAD * peak), fills=True)
                if (sales := run.record(number, system, shops, overload)) <= peak:
                    break
                peak = sales


def crash(run: Run) -> None:
    for number in range(run.rounds):
        with ThreeNodes() as system, open_shops(system) as shops:
            run.record(number, system, shops, plan.CRASH_LOAD)


def run_part(run: Run) -> None:
    logging.getLogger("ticketing").setLevel(logging.ERROR)  # The bystander would report a lost leader.
    {plan.PEERS: peers, plan.CLIENTS: clients, plan.FREE_KEYS: free_keys, plan.CRASH: crash}[run.part](run)
