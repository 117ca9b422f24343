"""`ticketing bench`."""

from __future__ import annotations

import asyncio
import time
from typing import Annotated, Any

import typer

from ticketing.cli.arguments import client_access, seconds, whole_number
from ticketing.cli.errors import CommandFailed, say
from ticketing.cli.local.bench_load import Load, Samples, report, run_load
from ticketing.cli.locking.connection import open_broker, wait_for_leader
from ticketing.cli.options import (
    AllowFutureDomain,
    ClientContext,
    example,
    new_app,
)
from ticketing.cli.result import Lines, Result
from ticketing.inputs.client_file import Access, read_client_file
from ticketing.protocol.fields import LEASE_MAX

CLIENTS_MAX = 100_000
_BAR = 40

app = new_app()


@app.command(epilog=example("ticketing bench --dev --clients 100 --keys 10 --time 5"))
def bench(
    dev: Annotated[bool, typer.Option("--dev", help="Use a temporary three-node cluster.")] = False,
    clients: Annotated[str, typer.Option(metavar="N", help="The number of concurrent clients.")] = "50",
    keys: Annotated[
        str | None,
        typer.Option(metavar="N", help="The number of keys. Default: one per client."),
    ] = None,
    time_s: Annotated[str, typer.Option("--time", metavar="DURATION", help="Run time, 1 to 300 s.")] = "5",
    hold: Annotated[str, typer.Option(metavar="DURATION", help="How long each lock is held.")] = "0",
    *,
    context: ClientContext,
    allow_future_domain: AllowFutureDomain = False,
) -> Result:
    """Measure lock throughput and latency.

    Clients in one process acquire and release locks in a loop. The keys start with `bench/` and a random id, so other
    locks are not touched, but the load on the cluster is real. Exits with 1 if no lock was acquired.
    """
    count = whole_number(clients, "--clients", 1, CLIENTS_MAX)
    load = Load(
        clients=count,
        keys=count if keys is None else whole_number(keys, "--keys", 1, CLIENTS_MAX),
        seconds=seconds(time_s, "--time", 1, 300, above_zero=True),
        hold_s=seconds(hold, "--hold", 0, LEASE_MAX),
    )
    debug = context.invocation.debug
    if dev:
        from ticketing.cli.local.cluster import DevCluster

        with DevCluster(3) as cluster:
            say("Starting three nodes.")
            cluster.wait_for(cluster.view, "a leader")
            samples = asyncio.run(_run(read_client_file(cluster.config), load, debug=debug))
    else:
        access = client_access(context.flags)
        samples = asyncio.run(_run(access, load, debug=debug, allow_future_domain=allow_future_domain))
    stats, failure = report(load, samples), None
    if not samples.acquire_ns:
        reasons = ", ".join(f"{kind}: {number}" for kind, number in samples.failures.items())
        failure = CommandFailed(
            f"no lock was acquired ({reasons or 'no response in time'})", hint="run `ticketing status`"
        )
    return Result(stats, _show(stats), failure=failure)


async def _run(access: Access, load: Load, *, debug: bool, allow_future_domain: bool = False) -> Samples:
    async with open_broker(
        access, debug=debug, name="ticketing-bench", allow_future_domain=allow_future_domain
    ) as broker:
        await wait_for_leader(broker, access)
        say(f"Running {load.clients} clients on {load.keys} keys for {load.seconds:g} s.")
        return await run_load(broker, load, time.perf_counter_ns)


def _show(stats: dict[str, Any]) -> Lines:
    yield (f"{stats['pairs']} locks acquired and released, {stats['pairs_per_s']:.0f} per second")
    for name in ("acquire", "release"):
        row = stats[f"{name}_ms"]
        if row is not None:
            yield (f"{name}  " + "  ".join(f"{key} {value:.2f} ms" for key, value in row.items()))
    most = max((row["count"] for row in stats["histogram"]), default=0)
    if most:
        yield ("acquire")
        for row in stats["histogram"]:
            bar = "#" * max(1 if row["count"] else 0, round(row["count"] * _BAR / most))
            yield (f"  below {row['below_ms']:>8g} ms  {row['count']:>8}  {bar}".rstrip())
    for kind, number in stats["failures"].items():
        yield (f"failed: {kind} {number}")
