"""Benchmark: prints what each hostile case costs a node and a well-behaved client.

Usage: python -m tests.processes.hostile [--long] [--flavour TEXT]

`--long` runs each flood for 20 s. Latency is only reported; the exit code reflects the resource limits.
"""

import argparse
import asyncio
import sys
import tempfile
from pathlib import Path

from tests.processes.hostile.bounds import log_lines_max
from tests.processes.hostile.campaign import CaseResult, run_cases
from tests.processes.hostile.cases import ALL_FLAVOURS
from tests.processes.hostile.targets import started

LONG_S = 20.0
SHORT_S = 2.0


def row(found: CaseResult) -> str:
    memory = f"{found.memory_peak_mib - found.memory_before_mib:+.1f} of {found.memory_bound_mib}"
    ratio = found.during.p95_ms / max(found.without.p95_ms, 0.001)
    latency = f"{found.without.p95_ms:.1f} / {found.during.p95_ms:.1f} ({ratio:.1f} x)"
    summary = ", ".join(f"{event} {count}" for event, count in found.logged.most_common())
    return (
        f"| {found.case} | {found.flavour} | {found.summary} | {memory} | {found.iteration_cpu_ms:.1f} | {latency} "
        f"| {found.during.slowest_ms:.0f} | {summary or 'none'} | {'; '.join(problems(found)) or 'ok'} |"
    )


def problems(found: CaseResult) -> list[str]:
    """Return the failed checks and exceeded resource limits."""
    grown = found.memory_peak_mib - found.memory_before_mib
    beyond = {
        "memory": grown > found.memory_bound_mib,
        "descriptors": found.descriptors_left > 0,
        "log lines": len(found.log_lines) > log_lines_max(found.lasted_s),
    }
    errors = [found.failed.strip().split("\n")[-1], found.liveness_error, *found.during.errors[:1]]
    return [
        *filter(None, errors),
        *(f"{what} over the limit" for what, exceeded in beyond.items() if exceeded),
    ]


async def campaign(flavours: list[str], seconds: float) -> int:
    """Print the table and return the number of failed cases."""
    print(
        "| case | against | what was done | memory, MiB | longest iteration, CPU ms "
        "| bystander's p95 without / during, ms | slowest, ms | log lines | |"
    )
    print("| --- | --- | --- | ---: | ---: | ---: | ---: | --- | --- |")
    bad = 0
    for flavour in flavours:
        with tempfile.TemporaryDirectory() as folder:
            async with started(flavour, Path(folder)) as target:
                for found in await run_cases(target, seconds):
                    print(row(found), flush=True)
                    bad += bool(problems(found))
                    if found.failed:
                        print(found.failed)
    return bad


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="python -m tests.processes.hostile")
    parser.add_argument("--long", action="store_true")
    parser.add_argument("--flavour", default="")
    options = parser.parse_args()
    chosen = [flavour for flavour in ALL_FLAVOURS if options.flavour in flavour]
    sys.exit(asyncio.run(campaign(chosen, LONG_S if options.long else SHORT_S)) > 0)
