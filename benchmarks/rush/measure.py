"""One measured rush, and what other users of the cluster see meanwhile."""

import asyncio
import contextlib
import signal
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from functools import partial

import uvloop

from benchmarks.gateway import gateway
from benchmarks.load import HOLD_S
from benchmarks.native.measure import start
from benchmarks.native.worker import Worker
from benchmarks.rush import buyers
from benchmarks.rush.plan import GATEWAY, PYTHON, SEATS, THREADS, Client, Load
from benchmarks.systems.ours import ThreeNodes
from benchmarks.systems.processes import cpu_ns
from benchmarks.systems.system import System
from ticketing import TicketError
from ticketing.server.run import raise_descriptor_limit

PYTHON_PROCESSES = 2
BYSTANDER_LEASE_S = 3
BYSTANDER_PAUSE_S = 0.1
Shops = Sequence[Worker | buyers.Shop]


@contextlib.contextmanager
def open_shops(system: System, client: Client = PYTHON) -> Iterator[Shops]:
    """Start the processes in which a client's buyers run."""
    raise_descriptor_limit()
    with contextlib.ExitStack() as stack:
        if client.build:
            program = client.build()
            shops = [stack.enter_context(start("ticketing", program, system, callers=1))]
            sell(shops, Load(client.rate, 0.1), program.warm_up_s / 2)  # Lets the runtime compile its code.
            yield shops
            return
        if client.name == THREADS.name:
            connect = partial(buyers.in_threads, system)
        elif client.name == GATEWAY.name:
            port, _ = stack.enter_context(gateway(system.addresses, system.folder, tls=system.ca))
            connect = partial(buyers.over_http, port, system.token)
        else:
            connect = partial(buyers.in_tasks, system, client.workers // PYTHON_PROCESSES)
        yield [
            stack.enter_context(contextlib.closing(buyers.Shop(connect(), system.ca)))
            for _ in range(PYTHON_PROCESSES)
        ]


def measure(
    system: System, shops: Shops, load: Load, seconds: float, *, crash: bool = False
) -> dict[str, float]:
    """Run one rush. `crash` kills the leader after a third of the measured time."""
    if isinstance(system, ThreeNodes):
        stats = uvloop.run(_sell_beside_a_bystander(system, shops, load, seconds, crash=crash))
    else:
        stats = sell(shops, load, seconds)
    return {name: round(value, 1) for name, value in stats.items()}


def sell(shops: Shops, load: Load, seconds: float) -> dict[str, float]:
    """Share the load among the shops, on new keys."""
    pids, prefix = [shop.pid for shop in shops], f"seat-{time.monotonic_ns()}/"
    before_ns, end = cpu_ns(pids), time.monotonic() + seconds
    for shop in shops:
        shop.begin(
            rate=load.rate / len(shops),
            max_waiting=load.max_waiting,
            seconds=seconds,
            prefix=prefix,
            seats=SEATS,
            wait_ms=round(load.wait_s * 1000),
            hold_ms=round(HOLD_S * 1000),
        )
    counts = sum((Counter(shop.result()) for shop in shops), Counter())
    sales, first_sales, arrived = counts.pop("sales", 0), counts.pop("first_sales", 0), counts.total()
    return {
        **({"first_second": first_sales} if isinstance(shops[0], buyers.Shop) else {}),
        "sales_per_s": sales / seconds,
        "arrived_percent": 100 * arrived / load.rate / seconds,
        **{name: counts.pop(name, 0) for name in ("served", "timeout", "busy", "unavailable")},
        "other_errors": counts.total(),
        "last_answer_ms": (time.monotonic() - end) * 1000,
        "client_cpu_us": (cpu_ns(pids) - before_ns) / arrived / 1000,
    }


async def _sell_beside_a_bystander(
    system: ThreeNodes, shops: Shops, load: Load, seconds: float, *, crash: bool
) -> dict[str, float]:
    """A separate client holds one key on a short lease, and takes a free key again and again."""
    tokens, waits_s, errors = [], [], 0

    async def take_a_free_key() -> None:
        asked = time.monotonic()
        async with lock(f"bystander-{asked}") as ticket:
            tokens.append(ticket.token)
            waits_s.append(time.monotonic() - asked)

    term, servers_ns = system.term(), cpu_ns(system.pids())
    async with system.asynchronous("") as lock, contextlib.AsyncExitStack() as holding:
        held = await holding.enter_async_context(lock("bystander", lease=BYSTANDER_LEASE_S))
        if crash:
            kill = partial(system.processes[system.leader()].signal, signal.SIGKILL)
            asyncio.get_running_loop().call_later(seconds / 3, kill)
        selling = asyncio.create_task(asyncio.to_thread(sell, shops, load, seconds))
        over = False
        while not over:
            over = bool((await asyncio.wait([selling], timeout=BYSTANDER_PAUSE_S))[0])
            try:
                await take_a_free_key()
            except TicketError:
                errors += 1
        stats = selling.result() | {"leases_lost": 0}
        try:
            await holding.aclose()
        except TicketError:
            stats["leases_lost"] = 1
    stats |= {
        "elections": system.term() - term,
        "bystander_errors": errors,
        "bystander_max_ms": max(waits_s, default=0) * 1000,
    }
    if not crash:
        # Each grant takes the next fencing token.
        grants = max(max(tokens, default=0) - held.token - len(tokens), stats["served"])
        stats["unused_percent"] = 100 * (grants - stats["served"]) / max(grants, 1)
        stats["server_cpu_s"] = (cpu_ns(system.pids()) - servers_ns) / 1e9
    return stats
