"""Measure one row or one part of the rush, and print its tables. Nothing is saved."""

from __future__ import annotations

import argparse

from benchmarks.results import Results
from benchmarks.rush import plan, tables
from benchmarks.rush.parts import Run, run_part


def main() -> None:
    clients = {client.name: client for client in plan.ALL_CLIENTS}
    parts = {part.removeprefix("rush_"): part for part in plan.PARTS}
    parser = argparse.ArgumentParser(prog="python -m benchmarks.rush", description=__doc__)
    parser.add_argument("what", choices=[*clients, *parts], help="a client or a part; peers needs root")
    parser.add_argument(
        "--waits", type=float, nargs="+", default=plan.WAITS_S, help="of a client, in seconds"
    )
    parser.add_argument("--rate", type=int, help="of a client, in buyers a second")
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--seconds", type=float, default=plan.SECONDS, help="measured time of each run")
    options = parser.parse_args()
    chosen = [clients[options.what]] if options.what in clients else plan.ALL_CLIENTS
    chosen = [client._replace(rate=options.rate or client.rate) for client in chosen]
    results, part = Results(), parts.get(options.what, plan.CLIENTS)
    run_part(Run(results, part, options.rounds, options.seconds, chosen, options.waits))
    print(tables.BY_PART[part](results), tables.side_effects(results), sep="\n\n")


if __name__ == "__main__":
    main()
