"""Try free keys with `wait=0` while each leader in turn is stopped cleanly and started again.

`python -m tests.conformance.rolling_restarts [LIBRARY] [TRIES]` prints the failures, and exits with 1 if there are any.
"""

import asyncio
import itertools
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from tests.conformance.clusters import Clusters
from tests.conformance.context import Broker, Context
from tests.conformance.library import LIBRARIES, CallError, Driver, Library
from tests.support.cluster import Cluster

CALLERS = 4
PAUSE_S = 0.01
"""Between the tries of one caller. A handover takes about as long, so most of them meet a try or a release."""


class Result(NamedTuple):
    tries: int
    stops: int
    failures: list[str]


async def try_through_restarts(broker: Broker, cluster: Cluster, *, tries: int, stops: int) -> Result:
    """Go on until there have been at least this many tries and stops."""
    numbers, made, stopped, failures, over = itertools.count(), 0, 0, [], False

    async def caller() -> None:
        nonlocal made
        while not over:
            made += 1
            try:
                await (await broker.lock(f"try/{next(numbers)}", wait=0).ticket()).released()
            except CallError as error:
                failures.append(str(error))
            await asyncio.sleep(PAUSE_S)

    callers = [asyncio.create_task(caller()) for _ in range(CALLERS)]
    try:
        while made < tries or stopped < stops:
            leader = await cluster.wait_healthy(60)
            leader.terminate()
            await leader.ended(60)
            leader.start()
            stopped += 1
    finally:
        over = True
        await asyncio.gather(*callers)
    return Result(made, stopped, failures)


async def _run(library: Library, tries: int, folder: Path) -> Result:
    driver, clusters = Driver(library, folder / "driver.log"), Clusters(folder)
    try:
        await driver.start()
        async with clusters.for_faults() as cluster:
            ctx = Context(driver, folder, clusters)
            broker = await ctx.broker(addrs=cluster.addresses, token=cluster.token)
            assert await broker.ready(30)
            return await try_through_restarts(broker, cluster, tries=tries, stops=3)
    finally:
        await driver.end()
        clusters.end()


def main(name: str = "python", tries: str = "10000") -> int:
    libraries = {library.name: library for library in LIBRARIES}
    if name not in libraries or not tries.isdigit():
        sys.exit(f"expected a library ({', '.join(libraries)}) and a number of tries")
    if not libraries[name].command:
        sys.exit(libraries[name].missing)
    with TemporaryDirectory() as folder:
        result = asyncio.run(_run(libraries[name], int(tries), Path(folder)))
    summary = (
        f"{name}: {len(result.failures)} of {result.tries} tries failed in {result.stops} stops of the leader"
    )
    print(*result.failures, summary, sep="\n")
    return 1 if result.failures else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:3]))
