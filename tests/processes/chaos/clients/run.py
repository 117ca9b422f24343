"""Runs client processes beside a healthy cluster in a private network, and injects each client's faults."""

import asyncio
import contextlib
import os
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from random import Random

from tests.conformance.clusters import Clusters
from tests.processes.chaos.clients.checks import RESPONSE_NS, SLACK_NS, Fault, Story
from tests.processes.workload.blocks import HOT_KEYS, LONG_KEYS
from tests.processes.workload.record import read_lines, read_records
from tests.sim.history import one_holder, tokens_rise
from tests.sim.world import S, Violation
from tests.support.cluster import PROJECT, environment
from tests.support.namespaces import Network
from tests.support.supervised import Supervised, start
from tests.support.waiting import until
from ticketing import TicketBroker

MACHINE = "host"
MIXES = (("drop",), ("drop", "stall"), ("freeze",), ("freeze", "drop"), ("freeze", "drop", "stall"))
FREEZES_S = (0.5, 3, 6, 11)
"""Below and above the silences that put a session in doubt and that close it."""
REST_S = 5
"""Between two rounds. No lease survives a network that drops every new connection at once."""
FIREWALL = """table inet firewall {
    set dropped { type inet_service . inet_service; timeout 30s; }
    chain input { type filter hook input priority 0; tcp sport . tcp dport @dropped drop; }
}"""


class Client(Supervised):
    """One process of `tests.processes.workload.blocks`, whose stderr is a pipe."""

    def __init__(self, name: str, folder: Path, network: Network) -> None:
        super().__init__()
        self.name = name
        self.story = Story()
        self.history = folder / f"{name}.jsonl"
        self.log = folder / f"{name}.log"
        self._network = network
        self._pipe = folder / f"{name}.pipe"
        os.mkfifo(self._pipe)
        # Opened separately from the client's end, which must block.
        self._descriptor = os.open(self._pipe, os.O_RDWR | os.O_NONBLOCK)

    def start(self, client_file: Path, seed: int) -> None:
        self.history.touch()
        arguments = (self.name, client_file, self.history, f"{seed}/{self.name}")
        with self._pipe.open("wb") as errors:
            self._process = start(
                [sys.executable, "-m", "tests.processes.workload.blocks", *map(str, arguments)],
                folder=PROJECT,
                environment=environment(),
                output=errors,
                errors=errors,
                input_from=subprocess.PIPE,
            )
        asyncio.get_running_loop().add_reader(self._descriptor, self._copy_log)

    async def suffer(self, rng: Random, end_s: float) -> None:
        """Inject rounds of overlapping faults. Every mix comes once before any comes again."""
        await until(lambda: self.history.stat().st_size, f"the first call of {self.name}", 60)
        mixes: list[tuple[str, ...]] = []
        while time.monotonic() < end_s:
            await asyncio.sleep(rng.uniform(0.5, 2))
            mixes = mixes or rng.sample(MIXES, len(MIXES))
            mix, freeze_s = mixes.pop(), rng.choice(FREEZES_S)
            with self._stalled_log() if "stall" in mix else contextlib.nullcontext():
                with self._frozen() if "freeze" in mix else contextlib.nullcontext():
                    drop_after_s = rng.uniform(0, freeze_s) if "freeze" in mix else 0
                    await asyncio.sleep(drop_after_s)
                    if "drop" in mix:
                        self._drop_connections()
                    await asyncio.sleep(freeze_s - drop_after_s if "freeze" in mix else 0)
                await asyncio.sleep(REST_S)

    async def finish(self) -> None:
        """Let the process end its blocks and exit."""
        self._process.stdin.close()
        await until(lambda: not self.running, f"the exit of {self.name}", 60)
        self._copy_log()
        assert self._process.returncode == 0, self.log.read_text()[-3000:]

    def end(self) -> None:
        super().end()
        if self._process is not None:
            self._process.stdin.close()
        asyncio.get_running_loop().remove_reader(self._descriptor)
        os.close(self._descriptor)

    @contextlib.contextmanager
    def _fault(self, kind: str) -> Iterator[None]:
        began_ns = time.monotonic_ns()
        yield
        self.story.faults.append(Fault(kind, began_ns, time.monotonic_ns()))

    @contextlib.contextmanager
    def _frozen(self) -> Iterator[None]:
        with self._fault("freeze"):
            self.pause()
            yield
            self.resume()

    @contextlib.contextmanager
    def _stalled_log(self) -> Iterator[None]:
        loop = asyncio.get_running_loop()
        with self._fault("stall"):
            loop.remove_reader(self._descriptor)
            with contextlib.suppress(BlockingIOError):
                while True:
                    os.write(self._descriptor, bytes(64))
            yield
            loop.add_reader(self._descriptor, self._copy_log)

    def _copy_log(self) -> None:
        with contextlib.suppress(BlockingIOError), self.log.open("ab") as log:
            log.write(os.read(self._descriptor, 1 << 20).replace(b"\0", b""))

    def _drop_connections(self) -> None:
        """Drop the packets of the established connections. New ones work."""
        with self._fault("drop"):
            pairs = [f"{a} . {b}, {b} . {a}" for a, b in _connections(self._process.pid)]
            if pairs:
                _nft(self._network, f"add element inet firewall dropped {{ {', '.join(pairs)} }}")


def _connections(pid: int) -> list[tuple[int, int]]:
    """Return the local and remote port of each of a process's TCP connections."""
    sockets = set()
    for link in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            sockets.add(str(link.readlink()))
    rows = map(str.split, Path(f"/proc/{pid}/net/tcp").read_text().splitlines()[1:])
    return [(int(row[1][-4:], 16), int(row[2][-4:], 16)) for row in rows if f"socket:[{row[9]}]" in sockets]


def _nft(network: Network, rules: str) -> None:
    subprocess.run([*network.prefix(MACHINE), "nft", "-f", "-"], input=rules, text=True, check=True)


async def _observe(broker: TicketBroker, clients: dict[str, Client]) -> bool:
    """Record which calls hold a key now, and return whether any does."""
    now_ns = time.monotonic_ns()
    states = await asyncio.gather(*map(broker.inspect, (*HOT_KEYS, *LONG_KEYS)))
    holders = [holder for state in states for holder in state.holders]
    for name, number in (holder.note.split() for holder in holders):
        clients[name].story.seen_ns[int(number)] = now_ns
    return bool(holders)


async def _exercise(client_file: Path, clients: dict[str, Client], seed: int, seconds: float) -> None:
    async def live(client: Client) -> None:
        client.start(client_file, seed)
        await client.suffer(Random(f"{seed}/{client.name}/faults"), end_s)
        await client.finish()

    async with TicketBroker.from_config(client_file) as observer:
        assert await observer.wait_ready(60)
        end_s = time.monotonic() + seconds
        async with asyncio.TaskGroup() as group:
            lives = [group.create_task(live(client)) for client in clients.values()]
            while not all(each.done() for each in lives):
                await _observe(observer, clients)
                await asyncio.sleep(0.25)
        # Watch any key that is still held for long enough to convict its call.
        end_s = time.monotonic() + (RESPONSE_NS + SLACK_NS) / S + 1
        while await _observe(observer, clients) and time.monotonic() < end_s:  # noqa: ASYNC110
            await asyncio.sleep(0.25)


async def _run(folder: Path, network: Network, seed: int, seconds: float, count: int) -> list[Client]:
    with contextlib.ExitStack() as cleanup:
        clusters = Clusters(folder)
        cleanup.callback(clusters.end)
        cluster = await clusters.stable()
        clients = {name: Client(name, folder, network) for name in (f"client-{n + 1}" for n in range(count))}
        for client in clients.values():
            cleanup.callback(client.end)
        await _exercise(cluster.folder / "client.toml", clients, seed, seconds)
    return list(clients.values())


def run(folder: Path, seed: int, seconds: float, clients: int = 4) -> tuple[list[str], Counter[str]]:
    """Start new rounds of faults for `seconds`. Return the violations, and counts of faults and outcomes."""
    network = Network()
    try:
        network.make()
        network.add(MACHINE)
        _nft(network, FIREWALL)
        with network.inside(MACHINE):
            finished = asyncio.run(_run(folder, network, seed, seconds, clients))
    finally:
        network.remove()
    records = read_records([client.history for client in finished])
    violations, counts = list(records.errors), Counter[str]()
    try:
        one_holder(records.history)
        tokens_rise(records.history)
    except Violation as violation:
        violations.append(str(violation))
    for client in finished:
        lines, faults = read_lines(client.history), client.story.faults
        violations += [f"{client.name}: {text}" for text in client.story.violations(lines)]
        counts.update(fault.kind for fault in faults)
        counts.update(line.kind or "completed" for line in lines if line.what == "left")
        (folder / f"{client.name}.faults").write_text("".join(f"{fault}\n" for fault in faults))
    return violations, counts
