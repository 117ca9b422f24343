"""The three parts of the rush. Each adds its measurements to the results."""

import contextlib
import logging
from typing import NamedTuple

from benchmarks.results import Results
from benchmarks.rush import plan
from benchmarks.rush.measure import Shops, measure, open_shops
from benchmarks.systems.ours import ThreeNodes
from benchmarks.systems.system import System


class Run(NamedTuple):
    """One part, and where its measurements go."""

    results: Results
    part: str
    rounds: int
    seconds: float

    def record(
        self, number: int, system: System, shops: Shops, load: plan.Load, client: plan.Client = plan.PYTHON
    ) -> None:
        """Measure a load for round `number`."""
        stats = measure(system, shops, load, self.seconds, crash=self.part == plan.CRASH)
        labels = {"system": system.name, "client": client.name, "round": number, "seconds": self.seconds}
        labels["workers"] = 1 if client.build else client.workers
        self.results.add("rushes", self.part, labels | load._asdict() | stats)
        shown = ", ".join(f"{name} {value:g}" for name, value in stats.items())
        print(f"{system.name}, {client.name}, {load.rate}/s, wait {load.wait_s:g} s: {shown}", flush=True)


def peers(run: Run) -> None:
    with contextlib.ExitStack() as stack:
        systems = [stack.enter_context(system()) for system in plan.CHART_SYSTEMS]
        shops = {system: stack.enter_context(open_shops(system, plan.FLEET)) for system in systems}
        for number in range(run.rounds):
            for load in plan.CHART:
                for system in systems[:: -1 if number % 2 else 1]:
                    run.record(
                        number,
                        system,
                        shops[system],
                        load._replace(max_waiting=system.max_waiting),
                        plan.FLEET,
                    )


def clients(run: Run) -> None:
    with ThreeNodes() as system:
        for client in plan.ALL_CLIENTS:
            with open_shops(system, client) as shops:
                for number in range(run.rounds):
                    run.record(number, system, shops, plan.CALM, client)
                    for limit in (0, plan.CLIENT_MAX_WAITING):
                        load = plan.Load(client.rate, plan.CLIENT_WAIT_S, limit)
                        run.record(number, system, shops, load, client)


def crash(run: Run) -> None:
    for number in range(run.rounds):
        with ThreeNodes() as system, open_shops(system) as shops:
            run.record(number, system, shops, plan.HEADLINE._replace(max_waiting=plan.CLIENT_MAX_WAITING))


def run_part(part: str, results: Results, rounds: int, seconds: float) -> None:
    logging.getLogger("ticketing").setLevel(logging.ERROR)  # The bystander would report a lost leader.
    {plan.PEERS: peers, plan.CLIENTS: clients, plan.CRASH: crash}[part](Run(results, part, rounds, seconds))
