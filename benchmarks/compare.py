"""Measure ticketing beside other systems and its own variants.

`sale` sells stock in PostgreSQL under each kind of lock, and `frozen` stops a holder in that sale.
`network` and `loopback` take locks that nobody else wants.
All systems stay running and are measured alternately, so that changes in machine speed affect all alike.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import statistics
from collections.abc import Collection
from functools import partial

import uvloop

from benchmarks import load, page
from benchmarks.figure import percentile
from benchmarks.plan import LOOPBACK, NETWORK, SYSTEMS, WORKLOADS
from benchmarks.results import Results
from benchmarks.sale import frozen, tables
from benchmarks.sale import measure as sale
from benchmarks.sale.recipes import RECIPES
from benchmarks.support import disk, peers
from benchmarks.support.delayed_network import one_ms_apart
from benchmarks.systems.etcd import Etcd
from benchmarks.systems.postgres import Postgres
from ticketing.server.run import raise_descriptor_limit

SALE_PARTS = (sale.PART, frozen.PART)
TABLES = {
    sale.PART: tables.SALE_BLOCKS.values(),
    frozen.PART: [tables.frozen],
    NETWORK: [partial(page.throughput, part=NETWORK)],
    LOOPBACK: [partial(page.throughput, part=LOOPBACK), page.ratios],
}


def run_sale(results: Results, part: str, rounds: int, seconds: float, without: Collection[str] = ()) -> None:
    """Run one of `SALE_PARTS` on the delayed network."""
    raise_descriptor_limit()
    names = dict.fromkeys(recipe.system for recipe in RECIPES if recipe.system not in without)
    with one_ms_apart() as network, contextlib.ExitStack() as stack:
        systems = {
            name: stack.enter_context(SYSTEMS[name](network.servers, network.prefix)) for name in names
        }
        results.versions.update({name: version for name in names if (version := systems[name].version())})
        os.environ["SSL_CERT_FILE"] = os.devnull  # redis-py would load all public CAs for each connection.
        if part == sale.PART:
            uvloop.run(sale.run(results, systems, rounds, seconds))
        else:
            frozen.run(results, systems, rounds)


def run(results: Results, part: str, rounds: int, seconds: float, without: Collection[str] = ()) -> None:
    """Run the workloads of a part, in reversed order of systems every other round."""
    plan = {
        work: [one for one in subjects if one.system not in without]
        for work, subjects in WORKLOADS[part].items()
    }
    with contextlib.ExitStack() as stack:
        hosts, pings, syncs = (), [], []
        if part == NETWORK:
            network = stack.enter_context(one_ms_apart())
            hosts, pings = (network.servers, network.prefix), stack.enter_context(network.pinging())
        names = dict.fromkeys(one.system for subjects in plan.values() for one in subjects)
        systems = {name: stack.enter_context(SYSTEMS[name](*hosts)) for name in names}
        results.versions.update({name: version for name in names if (version := systems[name].version())})
        for number in range(rounds):
            if Etcd.name in systems:
                syncs += disk.sync_times_ms(Etcd.storage)
            for workload, subjects in plan.items():
                for system, client in subjects[:: -1 if number % 2 else 1]:
                    stats = load.measure(systems[system], client, workload, seconds)
                    labels = {"workload": workload.name, "system": system, "client": client, "round": number}
                    results.add("runs", part, labels | {"seconds": seconds} | stats)
                    title = page.label(system, client)
                    print(
                        f"{number + 1}/{rounds} {workload.name}, {title}: {stats['rate']:,.0f}/s", flush=True
                    )
        if syncs:
            conditions = {
                "round_trip_ms": statistics.median(pings) * 1000,
                "disk": disk.describe(Etcd.storage),
                "sync_p50_ms": percentile(syncs, 50),
                "sync_p99_ms": percentile(syncs, 99),
            }
            results.add("conditions", part, conditions)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "part", nargs="?", choices=TABLES, default=LOOPBACK, help="all but loopback need root"
    )
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=3.0, help="measured time of each run")
    parser.add_argument("--without", nargs="*", default=[], choices=SYSTEMS, help="systems to leave out")
    options = parser.parse_args()
    if options.part in SALE_PARTS and Postgres.name in options.without:
        parser.error("the sale keeps its stock in PostgreSQL: remove postgres from --without")
    if options.part != LOOPBACK:
        if os.geteuid() != 0:
            parser.error(f"the {options.part} part creates network namespaces: run it as root")
        peers.install()  # Inside its namespace, the client host reaches no registry.
    results, measure = Results(), run_sale if options.part in SALE_PARTS else run
    measure(results, options.part, options.rounds, options.seconds, options.without)
    print(*(table(results) for table in TABLES[options.part]), sep="\n\n")


if __name__ == "__main__":
    main()
