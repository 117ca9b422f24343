"""Measure memory and CPU per lock, waiter and session, for docs/operations/sizing.md.

Memory is the growth in the leader's resident size, divided by the count. It includes Python's free pools, so use
large counts. TLS sessions are measured on a standalone node.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import ssl
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import uvloop

from benchmarks.figure import Figure, print_figures
from benchmarks.rawclient import RawSession, connect, owner
from benchmarks.support.cluster import serving
from benchmarks.systems.ours import Standalone
from benchmarks.systems.processes import cpu_ns
from ticketing.protocol import frames
from ticketing.protocol.decoder import Reply

PAGE = os.sysconf("SC_PAGE_SIZE")
MIB = 1024 * 1024
HELD_S = 250
WAIT_S = 255
IN_FLIGHT = 2_000
SETTLE_S = 3.0
IDLE_S = 5.0
WAITERS_A_SESSION = 40_000
OPENED_AT_ONCE = 50
LOCKS = 740_000
"""The table's dicts have just grown at this size, which is the worst case per lock."""
WAITERS = 80_000
SESSIONS = 5_000


def resident_bytes(pid: int) -> int:
    return int(Path(f"/proc/{pid}/statm").read_text(encoding="ascii").split()[1]) * PAGE


async def settled_bytes(pid: int) -> int:
    await asyncio.sleep(1)
    return resident_bytes(pid)


async def idle_cpu(name: str, pid: int) -> Figure:
    before_ns = cpu_ns([pid])
    await asyncio.sleep(IDLE_S)
    return Figure(name, (cpu_ns([pid]) - before_ns) / 1e9 / IDLE_S * 100, "% of a core")


async def ask_many(
    session: RawSession,
    count: int,
    frame: Callable[[int], bytes],
    *,
    answered: bool,
) -> None:
    """Send `count` requests, with at most `IN_FLIGHT` open if they are answered at once."""
    loop = asyncio.get_running_loop()
    done: asyncio.Future[None] = loop.create_future()
    sent = replies = 0
    refused: list[str] = []

    def more() -> None:
        nonlocal sent
        while sent < count and (not answered or sent - replies < IN_FLIGHT):
            session.send(frame(sent))
            sent += 1

    def reply(reply: Reply) -> None:
        nonlocal replies
        if reply[0] == frames.GRANTED_WAITED:
            replies += 1
            more()
            if replies == count and not done.done():
                done.set_result(None)
        else:
            refused.append(chr(reply[0]))

    session.on_reply = reply
    more()
    await (asyncio.wait_for(done, 240) if answered else asyncio.sleep(SETTLE_S))
    if refused:
        raise RuntimeError(f"{len(refused)} requests were answered {refused[0]}")
    session.on_reply = lambda _reply: None


class Leader(NamedTuple):
    """The measured node."""

    address: str
    token: str
    pid: int
    tls: ssl.SSLContext | None = None

    async def connect(self) -> RawSession:
        return await connect(self.address, self.token, self.tls)


class StandaloneTls(Standalone):
    """One node with TLS."""

    tls = True


def acquire_frame(number: int) -> bytes:
    return frames.encode_q(WAIT_S, HELD_S, owner(), b"stock/event-2026/item-%07d" % number)


async def locks(leader: Leader, count: int) -> list[Figure]:
    before = await settled_bytes(leader.pid)
    await ask_many(await leader.connect(), count, acquire_frame, answered=True)
    grown = await settled_bytes(leader.pid) - before
    return [Figure(f"Memory per lock, {count:,} held", grown / count, "bytes")]


async def waiters(leader: Leader, count: int, keys: int) -> list[Figure]:
    """Measure waiters on `keys` held keys. The locks themselves are not counted."""
    await ask_many(await leader.connect(), keys, acquire_frame, answered=True)
    before = await settled_bytes(leader.pid)

    async def queue(first: int) -> None:
        wanted = min(WAITERS_A_SESSION, count - first)
        await ask_many(
            await leader.connect(),
            wanted,
            lambda number: acquire_frame((first + number) % keys),
            answered=False,
        )

    await asyncio.gather(*map(queue, range(0, count, WAITERS_A_SESSION)))
    name = "Waiter in a long queue" if keys == 1 else "Only waiter of a key"
    return [Figure(name, (await settled_bytes(leader.pid) - before) / count, "bytes")]


async def sessions(leader: Leader, count: int) -> list[Figure]:
    before, before_ns = await settled_bytes(leader.pid), cpu_ns([leader.pid])
    for first in range(0, count, OPENED_AT_ONCE):
        await asyncio.gather(*(leader.connect() for _ in range(min(OPENED_AT_ONCE, count - first))))
    opening_ns = cpu_ns([leader.pid]) - before_ns
    name = "TLS session" if leader.tls else "Session"
    return [
        Figure(name, (await settled_bytes(leader.pid) - before) / count / 1024, "KiB"),
        Figure(f"{name}, CPU to open", opening_ns / count / 1e6, "ms"),
    ]


async def idle_then_sessions(leader: Leader, count: int) -> list[Figure]:
    return [
        Figure("Idle leader", await settled_bytes(leader.pid) / MIB, "MiB"),
        await idle_cpu("Idle leader, CPU", leader.pid),
        *await sessions(leader, count),
        await idle_cpu(f"Leader with {count:,} idle sessions, CPU", leader.pid),
    ]


async def on_three_nodes(measure: Callable[..., Awaitable[list[Figure]]], *counts: int) -> list[Figure]:
    """Use a new cluster, so that the measurement cannot reuse freed memory."""
    with serving() as cluster:
        return await measure(Leader(cluster.leader.spec.client, cluster.token, cluster.leader.pid), *counts)


def measure_all(lock_count: int, waiter_count: int, session_count: int) -> Iterator[Figure]:
    """A count of 0 skips that measurement."""
    if lock_count:
        yield from uvloop.run(on_three_nodes(locks, lock_count))
    if session_count:
        yield from uvloop.run(on_three_nodes(idle_then_sessions, session_count))
        with StandaloneTls() as node:
            leader = Leader(node.addresses[0], node.token, node.pids()[0], node.tls_context)
            yield from uvloop.run(sessions(leader, session_count))
    if waiter_count:
        for keys in (1, waiter_count):
            yield from uvloop.run(on_three_nodes(waiters, waiter_count, keys))


def figures(quick: bool) -> Iterator[Figure]:
    return measure_all(2_000, 1_000, 50) if quick else measure_all(LOCKS, WAITERS, SESSIONS)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name, count in (("locks", LOCKS), ("waiters", WAITERS), ("sessions", SESSIONS)):
        parser.add_argument(f"--{name}", type=int, default=count, help="0 skips this measurement")
    options = parser.parse_args()
    print_figures(measure_all(options.locks, options.waiters, options.sessions))


if __name__ == "__main__":
    main()
