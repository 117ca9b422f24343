"""One chaos run: set up the machines, cluster and clients, inject faults, then check the results."""

import asyncio
import contextlib
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from pathlib import Path

from tests.processes.chaos.cluster import OPERATOR, ChaosCluster
from tests.processes.chaos.controls import ControlOperator
from tests.processes.chaos.forwarder import Paths
from tests.processes.chaos.nemesis import Nemesis
from tests.processes.chaos.plan import Plan
from tests.processes.chaos.report import LongGap, Report, read_node_logs
from tests.processes.chaos.stalls import Stalls
from tests.processes.workload import ledger
from tests.processes.workload.controls import Confirmed
from tests.processes.workload.process import Client
from tests.processes.workload.record import ClientRecords, read_lines, read_records
from tests.processes.workload.workers import CHAOS, FINISH_S, POOLS, SEATS
from tests.sim.world import S, Violation
from tests.support.cluster import PROJECT, environment
from tests.support.namespaces import Network, enter, network
from tests.support.postgres import Postgres, binaries
from tests.support.supervised import start
from tests.support.waiting import until
from ticketing import __version__

SPARES = 1
PROGRAMS = 3
FORMED_S = 60.0
GRANTS_AGAIN_S = 30.0
"""After the last fault, every hot key must be granted within the longest lease plus an election and a margin."""
CONTROLS_S = 60.0
"""A healthy cluster must confirm a few changes of the controls within this time."""
GAPS_REPORTED = 5
BEFORE_GAP_S = 10.0
"""How much of the log before a gap is reported with it."""
QUIET_S = 15.0
"""The longest allowed time without a grant while a majority could serve."""


@dataclass(frozen=True)
class Options:
    """The options of a run."""

    seed: int
    seconds: float
    nodes: int
    folder: Path
    """The directory that the run creates for its files."""
    longest_s: float = 60.0
    kinds: tuple[str, ...] = ()
    by_majority: bool = False


async def run(options: Options) -> Report:
    """Perform a run, and always clean up everything except its directory."""
    found = binaries()
    if found is None:
        raise FileNotFoundError("fenced writes need PostgreSQL (Debian: apt-get install postgresql)")
    spares = SPARES + (5 - options.nodes) * options.by_majority
    nodes = [f"n{number}" for number in range(1, options.nodes + spares + 1)]
    programs = [f"c{number}" for number in range(1, PROGRAMS + 1)]
    options.folder.mkdir(parents=True)
    (options.folder / "programs").mkdir()
    with network([OPERATOR, *nodes, *programs]) as net, _database(found) as dsn:
        enter(net.namespace(OPERATOR))
        cluster = ChaosCluster(options.folder, net, options.nodes, spares)
        clients = [
            Client(name, options.folder / "programs", net, cluster.config / "client.toml", dsn, options.seed)
            for name in programs
        ]
        report = Report(options.seed, options.nodes, options.seconds / 60, __version__)
        try:
            with forwarder_process(options.seed, net) as paths:
                seen = await _run_workload(options, net, cluster, clients, paths, report)
            _check_database_and_logs(options.folder, cluster, seen, dsn, report)
        finally:
            for client in clients:
                client.end()
            for machine in cluster.machines.values():
                machine.end()
            await cluster.close()
    return report


async def _run_workload(
    options: Options,
    net: Network,
    cluster: ChaosCluster,
    clients: list[Client],
    paths: Paths,
    report: Report,
) -> ClientRecords:
    """Run the workload under faults until all clients have exited, and return their observations."""
    plan = Plan(
        options.seed,
        options.nodes,
        longest_s=options.longest_s,
        kinds=options.kinds,
        by_majority=options.by_majority,
    )
    with (options.folder / "chaos.log").open("w", buffering=1) as log, Stalls() as stalls:
        nemesis = Nemesis(cluster, net, clients, plan, paths, lambda line: print(line, file=log))
        operator = ControlOperator(cluster, options.seed, nemesis.note)
        await cluster.make(by_majority=options.by_majority)
        for machine in cluster.node_hosts:
            machine.start()
        began = time.monotonic()
        async with _supervised(cluster, nemesis):
            assert await cluster.until_complete(FORMED_S), _logs(cluster)
            await asyncio.wait_for(operator.create_pools(), CONTROLS_S)
            for client in clients:
                client.start()
            try:
                async with _changing_controls(operator, nemesis):
                    await nemesis.inject_until(began + options.seconds)
                    nemesis.timeline.finish(time.monotonic())
                await _wind_down(clients, nemesis, report)
            finally:
                nemesis.active = False
        for client in clients:
            client.finished(time.monotonic() + FINISH_S)
        seen = read_records([file for client in clients for file in client.files])
        _liveness(nemesis, seen, stalls, report)
    report.seconds = time.monotonic() - began
    report.rounds = nemesis.rounds
    report.faults = dict(nemesis.injected)
    report.skipped = dict(nemesis.skipped)
    report.longest_recovery_s = nemesis.longest_recovery_s
    report.violations += nemesis.violations
    report.violations += [error for client in clients for error in client.errors]
    report.client_starts = sum(len(client.files) for client in clients)
    report.node_starts = sum(machine.starts for machine in cluster.machines.values())
    report.control_changes = len(operator.changes)
    _check_history(seen, operator.changes, report)
    return seen


@contextlib.asynccontextmanager
async def _supervised(cluster: ChaosCluster, nemesis: Nemesis) -> AsyncIterator[None]:
    """Poll and supervise the cluster during the block, and propagate any failure of those tasks."""
    tasks = [asyncio.create_task(cluster.watch()), asyncio.create_task(nemesis.supervise())]
    main = asyncio.current_task()
    assert main is not None
    failed: list[BaseException] = []

    def over(task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            failed.append(error)
            main.cancel()

    for task in tasks:
        task.add_done_callback(over)
    try:
        yield
    except asyncio.CancelledError:
        if failed:
            raise failed[0] from None
        raise
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


@contextlib.asynccontextmanager
async def _changing_controls(operator: ControlOperator, nemesis: Nemesis) -> AsyncIterator[None]:
    """Change the controls during the block, and lift them all afterwards."""
    task = asyncio.create_task(operator.run())
    try:
        yield
        operator.finish()
        if not nemesis.violations:
            await asyncio.wait_for(task, CONTROLS_S)
    except TimeoutError:
        if not task.cancelled():
            raise
        nemesis.violations.append(f"not confirmed after the last fault: {operator.changes[-1].change}")
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


async def _wind_down(clients: list[Client], nemesis: Nemesis, report: Report) -> None:
    """Check that every hot key, seat and slot is granted again after the faults, then stop the clients."""
    if nemesis.violations:
        for client in clients:
            client.tell_to_finish()
        return
    for client in clients:
        client.resume()
        if not client.running:
            client.start()
    read_from = {client.files[-1]: client.files[-1].stat().st_size for client in clients}
    deadline = time.monotonic() + GRANTS_AGAIN_S
    wanting = {f"hot-{number}" for number in range(CHAOS.keys)} | set(SEATS)
    wanting |= {f"{name}/{slot}" for name, limit in POOLS.items() for slot in range(limit)}
    while wanting and time.monotonic() < deadline:
        await asyncio.sleep(1)
        for file, offset in read_from.items():
            wanting -= {resource for line in read_lines(file, offset) for resource in line.resources}
    if wanting:
        report.violations.append(
            f"not granted within {GRANTS_AGAIN_S:g} s after the last fault: {sorted(wanting)}"
        )
    for client in clients:
        client.tell_to_finish()
    with contextlib.suppress(AssertionError):  # `Client.finished` reports a client that hangs
        await until(lambda: not any(client.running for client in clients), "the programs end", FINISH_S)


# --- supporting services


@contextlib.contextmanager
def _database(found: Path) -> Iterator[str]:
    """Run a private PostgreSQL server."""
    server = Postgres(found, connections=ledger.CONNECTIONS * PROGRAMS + 20)
    try:
        server.start()
        dsn = ledger.access(server)
        ledger.prepare(dsn)
        yield dsn
    finally:
        server.stop()


@contextlib.contextmanager
def forwarder_process(seed: int, net: Network) -> Iterator[Paths]:
    """Run the slow-path forwarder during the block."""
    endpoints = [f"{net.namespace(machine)}={net.address(machine)}" for machine in net.machines]
    process = start(
        [sys.executable, "-m", "tests.processes.chaos.forwarder", str(seed), *endpoints],
        folder=PROJECT,
        environment=environment(),
        output=subprocess.PIPE,
        input_from=subprocess.PIPE,
    )
    try:
        assert process.stdin is not None
        assert process.stdout is not None
        assert process.stdout.readline() == b"ready\n"
        for machine in net.machines:
            net.device_up(machine)
        yield Paths(process.stdin)
    finally:
        process.kill()
        process.communicate()


# --- checks


def _liveness(nemesis: Nemesis, seen: ClientRecords, stalls: Stalls, report: Report) -> None:
    timeline = nemesis.timeline
    gaps = timeline.gaps([at / S for at in seen.grants_ns])
    report.majority_could_serve_s = round(timeline.total, 1)
    if not gaps:
        report.violations.append("a majority could never serve")
        return
    report.longest_without_grant_s = round(gaps[0].seconds, 3)
    report.gaps_over_1_s = sum(gap.seconds > 1 for gap in gaps)
    report.gaps_over_3_s = sum(gap.seconds > 3 for gap in gaps)
    report.longest_stall_s = round(stalls.longest_s, 2)
    for gap in gaps[:GAPS_REPORTED]:
        end = gap.began + gap.seconds
        stalled_s = stalls.within(gap.began, end)
        lines = nemesis.noted(gap.began - BEFORE_GAP_S, end)
        report.longest_gaps.append(LongGap(round(gap.seconds, 3), round(gap.began - nemesis.began, 3), lines))
        nemesis.note_at(
            gap.began,
            f"nothing was granted for {gap.seconds:.3f} s while a majority could serve"
            f" (the host stalled for {stalled_s:.3f} s of it)",
        )
    if gaps[0].seconds > QUIET_S:
        report.violations.append(
            f"nothing was granted for {gaps[0].seconds:.2f} s while a majority could serve, "
            f"from second {gaps[0].began - nemesis.began:.2f} of the run on"
        )


def _check_history(seen: ClientRecords, controls: list[Confirmed], report: Report) -> None:
    report.operations = seen.outcomes
    report.violations += seen.errors
    try:
        seen.check(controls)
    except Violation as violation:
        report.violations.append(str(violation))
    if not seen.history.holds:
        report.violations.append("nothing was ever granted")


def _check_database_and_logs(
    folder: Path, cluster: ChaosCluster, seen: ClientRecords, dsn: str, report: Report
) -> None:
    contents = ledger.read(dsn)
    report.fenced_writes = len(contents.writes)
    report.stale_writes_refused = seen.outcomes.get("write refused as stale", 0)
    report.violations += ledger.violations(contents, seen.owners)
    terms, report.gate_closings, bad = read_node_logs(folder.glob("hosts/*/node.log"))
    report.elections = len(terms)
    report.terms = max(terms, default=0)
    report.violations += bad
    (folder / "operator.log").write_text("\n".join(cluster.failed_commands) + "\n")
    if report.violations:
        ledger.keep(contents, folder / "writes.json")


def _logs(cluster: ChaosCluster) -> str:
    return "\n".join(f"--- {machine}\n{machine.log_tail()}" for machine in cluster.machines.values())
