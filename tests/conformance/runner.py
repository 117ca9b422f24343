"""Runs scenarios concurrently, because most of them wait for real timeouts. Each runs exactly once."""

import asyncio
import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.conformance.clusters import Clusters
from tests.conformance.context import Context, Scenario
from tests.conformance.library import Driver, Library

CONCURRENCY = 32
SCENARIO_S = 120.0
REAL = ("clusters", "cluster_controls")
"""The subjects whose scenarios use real nodes."""
PROMPT = ("planned-changes-of-leader", "bounded-waits")
"""The sections whose scripted servers must answer within 1 s or 500 ms, so they do not share the busy start."""
Outcomes = dict[str, Exception | None]
"""Each scenario's failure, or None, by name."""


def run_scenarios(library: Library, scenarios: Sequence[Scenario], folder: Path) -> Outcomes:
    """Run the scenarios against one library.

    Real-node scenarios run afterwards. Starting and killing processes blocks the loop and takes the cores, which
    would make scripted servers miss their clients' deadlines.
    A scenario that is marked `alone` blocks the loop too, so no other runs beside it.
    """
    alone = [[scenario] for scenario in scenarios if scenario.alone]
    together = [scenario for scenario in scenarios if not scenario.alone]
    real = [scenario for scenario in together if scenario.subject in REAL]
    prompt = [
        scenario for scenario in together if scenario.subject not in REAL and scenario.section in PROMPT
    ]
    scripted = [scenario for scenario in together if scenario not in (*real, *prompt)]

    def run(group: Sequence[Scenario]) -> Outcomes:
        return asyncio.run(_run_group(library, group, folder))

    # A thread, because the caller may have an event loop of its own.
    with ThreadPoolExecutor(1) as threads:
        outcomes: Outcomes = {}
        for part in threads.map(run, (scripted, prompt, *alone, real)):
            outcomes |= part
    return outcomes


async def _run_group(library: Library, scenarios: Sequence[Scenario], folder: Path) -> Outcomes:
    """Run the scenarios with one driver process per subject."""
    outcomes: Outcomes = {}
    clusters = Clusters(
        Path(tempfile.mkdtemp(prefix="nodes-", dir=folder))
    )  # Several groups can start clusters.
    slots = asyncio.Semaphore(CONCURRENCY)
    subjects = dict.fromkeys(scenario.subject for scenario in scenarios)
    # Twenty drivers that start together take the cores, so no scenario's deadline may run meanwhile.
    started = asyncio.Barrier(len(subjects) or 1)

    async def run_subject(subject: str) -> None:
        driver = Driver(library, folder / f"{subject}.log")
        own = [scenario for scenario in scenarios if scenario.subject == subject]

        async def run(scenario: Scenario) -> None:
            async with slots:
                outcomes[scenario.name] = await _outcome(scenario, driver, folder / scenario.name, clusters)

        try:
            await driver.start()
            await started.wait()
            await asyncio.gather(*map(run, own))
        finally:
            status = await driver.end()
        if status != 0:
            failure = AssertionError(f"the driver ended with status {status}:\n{driver.stderr()}")
            outcomes.update({scenario.name: outcomes.get(scenario.name) or failure for scenario in own})

    try:
        await asyncio.gather(*map(run_subject, subjects))
    finally:
        clusters.end()
    return outcomes


async def _outcome(scenario: Scenario, driver: Driver, folder: Path, clusters: Clusters) -> Exception | None:
    ctx = Context(driver, folder, clusters)
    began = time.monotonic()
    failure: Exception | None = None
    try:
        async with asyncio.timeout(SCENARIO_S):
            await scenario.run(ctx)
    except Exception as error:  # The scenario's test raises it.
        failure = error
    try:
        async with asyncio.timeout(SCENARIO_S):
            await ctx.end()
    except Exception as error:
        failure = failure or error
    if failure is None and driver.fault:
        failure = AssertionError(driver.fault)
    if failure is not None:
        failure.add_note(
            f"after {time.monotonic() - began:.1f} s:\n{driver.stderr()}{ctx.stderr()}\n{clusters.logs()}"
        )
    return failure
