"""Inject faults into a real cluster and check its guarantees.

Exits 0 on success, 1 on a violation, 2 if a prerequisite is missing, and 130 when interrupted. Logs of a failed or
slow run are kept. Namespaces and processes are always removed.
"""

import argparse
import asyncio
import shutil
import signal
import sys
import tempfile
from pathlib import Path

from tests.processes.chaos.needs import lacking
from tests.processes.chaos.plan import SHORT, WEIGHTS, WITH_MAJORITY, Plan
from tests.processes.chaos.report import Report
from tests.processes.chaos.run import Options, run
from tests.support.supervised import raise_priority

INTERRUPTED = 130


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.processes.chaos", description=__doc__)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--minutes", type=float, default=5.0, help="how long to inject faults")
    parser.add_argument("--nodes", type=int, choices=(3, 5), default=5)
    parser.add_argument(
        "--short", action="store_true", help="use short faults, the most important kinds first"
    )
    parser.add_argument(
        "--majority", action="store_true", help="recover with a majority; add power cuts and resizes"
    )
    parser.add_argument("--first", default="", help="start with these faults, one per round: kill,move")
    parser.add_argument("--folder", type=Path, help="always keep the logs, in this new directory")
    parser.add_argument("--plan", action="store_true", help="print the first rounds of the schedule and exit")
    arguments = parser.parse_args()
    longest_s, kinds = (4.0, SHORT) if arguments.short else (60.0, ())
    kinds = tuple(filter(None, arguments.first.split(","))) or kinds
    known = WEIGHTS | (WITH_MAJORITY if arguments.majority else {})
    if unknown := set(kinds) - set(known):
        parser.error(f"--first: no such fault: {', '.join(sorted(unknown))}; there are {', '.join(known)}")
    if arguments.plan:
        plan = Plan(
            arguments.seed, arguments.nodes, longest_s=longest_s, kinds=kinds, by_majority=arguments.majority
        )
        for _ in range(20):
            planned = plan.next_round()
            print(f"round {planned.number}", *(f"  {fault}" for fault in planned.faults), sep="\n")
        return 0
    if missing := lacking():
        print(*missing, sep="\n", file=sys.stderr)
        return 2
    raise_priority()
    base = Path(tempfile.mkdtemp(prefix="ticketing-chaos-")) if arguments.folder is None else None
    folder = arguments.folder if base is None else base / "run"
    options = Options(
        arguments.seed, arguments.minutes * 60, arguments.nodes, folder, longest_s, kinds, arguments.majority
    )
    try:
        report = asyncio.run(_interruptible(options))
    except KeyboardInterrupt, asyncio.CancelledError:
        print(f"interrupted; logs are in {folder}", file=sys.stderr)
        return INTERRUPTED
    if base is not None and not report.noteworthy:
        shutil.rmtree(base)
    else:
        report.kept = str(folder)
        report.write(folder / "report.json")
    print(report.text())
    return 1 if report.violations else 0


async def _interruptible(options: Options) -> Report:
    """Treat SIGTERM like Ctrl-C, so that the run cleans up."""
    task = asyncio.current_task()
    assert task is not None
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    return await run(options)


if __name__ == "__main__":
    sys.exit(main())
