"""Measure the CPU time of each operation: that of its client, of the three nodes and of the gateway."""

import contextlib
import os
import random
import resource
import subprocess
import time
from collections.abc import Iterable, Iterator
from typing import Any

import uvloop

from benchmarks import stats
from benchmarks.gateway import gateway
from benchmarks.native.measure import start
from benchmarks.native.worker import Worker
from benchmarks.operations import plan
from benchmarks.operations.plan import CALLERS, COMMAND, HTTP, OPERATIONS, PART, PLAIN, Sizes, keys_of
from benchmarks.rawclient import connect_to_leader
from benchmarks.results import Results
from benchmarks.sizing import HELD_S, acquire_frame, ask_many
from benchmarks.systems.ours import ThreeNodes, ThreeNodesCompiled
from benchmarks.systems.processes import HOST, cpu_ns, python_module
from ticketing.common.inputs.client_file import read_admin_file
from ticketing.common.inputs.layout import CLUSTER_FOLDER
from ticketing.operate.api_client.client import AdminAccess, AdminClient, run_blocking
from ticketing.server.run import raise_descriptor_limit

SETTLE_S = 1.2
"""The nodes write their history once a second, which must not count for the next load."""


def shuffled(titles: Iterable[str]) -> list[str]:
    return sorted(titles, key=lambda _: random.random())


def new_prefix() -> str:
    """The keys begin like the prefixes of `many_pauses`."""
    return f"stock/event-2026/item-{time.monotonic_ns()}"


def change_controls(nodes: ThreeNodes, changes: Iterable[dict[str, object]]) -> None:
    access = AdminAccess.of(read_admin_file(nodes.folder / CLUSTER_FOLDER / "admin.toml"))

    async def send(client: AdminClient) -> None:
        _, address = access.nodes[0]
        for change in changes:
            address, _ = await client.call_leader(address, "POST", "/v1/controls", change)

    run_blocking(access, send)


@contextlib.contextmanager
def many_pauses(nodes: ThreeNodes) -> Iterator[None]:
    """Pause prefixes that cover no caller's key."""
    pauses = [pause for _, pause in map(plan.pool_and_pause, range(plan.PAUSES))]
    change_controls(nodes, pauses)
    time.sleep(SETTLE_S)
    yield
    change_controls(nodes, (pause | {"action": "resume"} for pause in pauses))
    time.sleep(SETTLE_S)


def worker_us(
    worker: Worker, servers: list[int], title: str, callers: int, seconds: float
) -> dict[str, float]:
    """Return the CPU time of one operation."""
    prefix = new_prefix()
    worker.prepare([keys_of(title, prefix, each) for each in range(callers)], **OPERATIONS[title]._asdict())
    client_ns, servers_ns = cpu_ns([worker.pid]), cpu_ns(servers)
    worker.begin(seconds=seconds)
    count = worker.result()["pairs"] + callers  # Each caller finishes one more after the time is up.
    client_ns, servers_ns = cpu_ns([worker.pid]) - client_ns, cpu_ns(servers) - servers_ns
    worker.prepare([[prefix]], **OPERATIONS[PLAIN]._asdict())  # Releases what the callers hold.
    return _costs(client_ns / count / 1e3, servers_ns / count / 1e3)


def _costs(client_us: float, servers_us: float) -> dict[str, float]:
    return {"cpu_us": round(client_us + servers_us, 1), "client_cpu_us": round(client_us, 1)}


class Command:
    """The `ticketing` command, from the same build as the nodes."""

    def __init__(self, nodes: ThreeNodes) -> None:
        self._nodes = nodes
        self._environment = {
            name: text for name, text in os.environ.items() if not name.startswith("TICKETING_")
        }
        self._environment |= {"PYTHONPATH": str(nodes.sources), "PYTHONDONTWRITEBYTECODE": ""}
        self._environment["TICKETING_CONFIG"] = str(nodes.folder / CLUSTER_FOLDER / "client.toml")

    def output(self, *words: str) -> bytes:
        line = python_module("ticketing", *words)
        return subprocess.check_output(line, cwd=self._nodes.folder, env=self._environment)

    def cost_us(self, *words: str) -> dict[str, float]:
        client_s, servers_ns = _children_s(), cpu_ns(self._nodes.pids())
        self.output(*words)
        return _costs((_children_s() - client_s) * 1e6, (cpu_ns(self._nodes.pids()) - servers_ns) / 1e3)

    def operation_us(self, title: str) -> dict[str, float]:
        """Only `run` takes every kind of lock, so it stands for an acquire and its release."""
        operation, keys = OPERATIONS[title], keys_of(title, new_prefix(), 0)
        if not operation.call:
            options = ["--shared"] if operation.shared else []
            if operation.pool:
                options.append("--pool")
            elif operation.limit:
                options += ["--limit", str(operation.limit), "--weight", str(operation.weight)]
            return self.cost_us("run", *keys, *options, "--", "true")
        grant = *keys, self.output("acquire", *keys).decode().strip()
        costs = self.cost_us(
            *(("extend", *grant) if operation.call == "extend" else ("locks", "show", *keys))
        )
        self.output("release", *grant)
        return costs


def _children_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


async def hold(nodes: ThreeNodes, first: int, end: int) -> None:
    """Take more locks. They outlast the session, until their leases end."""
    session = await connect_to_leader(nodes.addresses, nodes.token, tls=nodes.tls_context)
    with contextlib.closing(session):
        await ask_many(session, end - first, lambda number: acquire_frame(first + number), answered=True)


@contextlib.contextmanager
def warm_workers(
    nodes: ThreeNodes, interfaces: Iterable[str], seconds: float
) -> Iterator[dict[str, tuple[Worker, list[int]]]]:
    """Yield each interface's worker, and the processes that serve it."""
    change_controls(nodes, [{"action": "set", "key": plan.POOL, "limit": plan.LIMIT}])
    with contextlib.ExitStack() as stack:
        workers = {}
        for interface in interfaces:
            program, servers, client, addresses = plan.WORKERS[interface](), nodes.pids(), "ticketing", None
            if interface == HTTP:
                port, process = stack.enter_context(gateway(nodes.addresses, nodes.folder, tls=nodes.ca))
                servers, client, addresses = [*servers, process.pid], "http", [f"{HOST}:{port}"]
            worker = stack.enter_context(start(client, program, nodes, 1, addresses))
            # A short run shortens the warm-up too.
            warm_up_s = 2 * program.warm_up_s / len(OPERATIONS) * seconds / plan.SECONDS
            for title in OPERATIONS:
                worker_us(worker, servers, title, max(CALLERS), warm_up_s)
            workers[interface] = worker, servers
        yield workers


def _record(interface: str, title: str, callers: int, large: bool, number: int) -> dict[str, Any]:
    return {"interface": interface, "operation": title, "callers": callers, "large": large, "round": number}


def measure(
    nodes: ThreeNodes, interfaces: Iterable[str], sizes: Sizes, rounds: int, seconds: float
) -> Iterator[dict[str, Any]]:
    """Yield a record for each measurement. A plain lock is measured beside every other one."""
    command, held, term = Command(nodes), 0, nodes.term()

    def operations(large: bool, number: int, rows: dict[str, str]) -> Iterator[dict[str, Any]]:
        """`rows` gives the operation for the title of each row."""
        for callers in CALLERS:
            for interface, (worker, servers) in workers.items():
                for title in shuffled(rows):
                    costs = worker_us(worker, servers, rows[title], callers, seconds)
                    yield _record(interface, title, callers, large, number) | costs
        time.sleep(SETTLE_S)
        for title in shuffled(rows):
            yield _record(COMMAND, title, 1, large, number) | command.operation_us(rows[title])

    command.output("acquire", new_prefix())  # These commands fill the bytecode caches.
    for words in (("run", new_prefix(), "--", "true"), *plan.LISTINGS.values()):
        command.output(*words)
    with warm_workers(nodes, interfaces, seconds) as workers:
        for size in sizes:
            if size != sizes.many:  # That size still needs the locks of the one before.
                filled_s = time.monotonic()
            uvloop.run(hold(nodes, held, size))
            held = size
            time.sleep(SETTLE_S)
            for number in range(rounds):
                print(f"{size:,} held locks: round {number + 1} of {rounds}", flush=True)
                if size != sizes.usual:
                    yield from operations(size == sizes.many, number, {title: title for title in OPERATIONS})
                    with many_pauses(nodes):
                        yield from operations(size == sizes.many, number, {plan.BESIDE_PAUSES: PLAIN})
                if size != sizes.few:
                    for name, words in plan.LISTINGS.items():
                        title = f"{name}, {sizes.usual:,} and {sizes.many:,} locks"
                        yield _record(COMMAND, title, 1, size == sizes.many, number) | command.cost_us(*words)
            if time.monotonic() - filled_s > HELD_S or nodes.term() != term:
                raise RuntimeError(
                    "the held locks expired, or the nodes held an election; repeat on an idle machine"
                )


def run(results: Results, rounds: int, seconds: float) -> None:
    """A run of one round only checks that everything works, so it is short and its sizes are small."""
    raise_descriptor_limit()
    quick = rounds == 1
    sizes, seconds = (plan.QUICK_SIZES, plan.QUICK_S) if quick else (Sizes(), seconds)
    with ThreeNodesCompiled() as nodes:
        for record in measure(nodes, plan.WORKERS, sizes, rounds, seconds):
            results.add(PART, PART, record | {"seconds": seconds})
    for title, costs_s in stats.at_two_sizes(rounds, quick).items():
        for large, by_round in zip((False, True), costs_s, strict=True):
            for number, cpu_s in enumerate(by_round):
                record = _record(COMMAND, title, 1, large, number) | {"cpu_us": round(cpu_s * 1e6, 1)}
                results.add(PART, PART, record | {"seconds": seconds})
