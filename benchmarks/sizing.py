"""Measure memory and CPU per lock, permit, waiter and session, for docs/operations/plan.md.

Memory is the growth in the leader's resident size, divided by the count. It includes Python's free pools, so use
large counts. The nodes use TLS.
"""

import asyncio
import os
import ssl
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import NamedTuple

import uvloop

from benchmarks.figure import Figure
from benchmarks.rawclient import RawSession, connect, owner
from benchmarks.systems.ours import Standalone, ThreeNodes
from benchmarks.systems.processes import cpu_ns
from ticketing.protocol import frames
from ticketing.protocol.decoder import Reply
from ticketing.server.node.settings import NodeLimits
from ticketing.server.run import raise_descriptor_limit

PAGE = os.sysconf("SC_PAGE_SIZE")
MIB = 1024 * 1024
KEY = b"stock/event-2026/item-%07d"
HELD_S = 250
WAIT_S = 255
IN_FLIGHT = 2_000
SETTLE_S = 3.0
IDLE_S = 3.0
WAITERS_A_SESSION = 40_000
OPENED_AT_ONCE = 10
LOCKS = 740_000
"""The table's dicts have just grown at this size, which is the worst case per lock."""
PERMITS = LOCKS // 8
"""Dicts double, so they have just grown at this size too."""
WAITERS = 80_000
SESSIONS = 2_000
IDLE, SESSION, LOCK, WAITER = (
    f"Memory {what}" for what in ("of an idle leader", "per session", "per lock", "per waiter")
)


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

    def more() -> None:
        nonlocal sent
        while sent < count and (not answered or sent - replies < IN_FLIGHT):
            session.send(frame(sent))
            sent += 1

    def reply(reply: Reply) -> None:
        nonlocal replies
        if reply[0] in (frames.GRANTED_WAITED, frames.PERMIT):
            replies += 1
            more()
            if replies == count and not done.done():
                done.set_result(None)
        elif reply[0] != frames.LEADER and not done.done():
            cause = "the leader may have changed, so repeat this part on an idle machine"
            done.set_exception(RuntimeError(f"a request was answered {chr(reply[0])}; {cause}"))

    session.on_reply = reply
    more()
    await asyncio.wait([done], timeout=240 if answered else SETTLE_S)
    if done.done():
        done.result()
    elif answered:
        raise TimeoutError(f"only {replies:,} of {count:,} requests were answered; repeat this part")
    session.on_reply = lambda _reply: None


class Leader(NamedTuple):
    """The measured node."""

    address: str
    token: str
    pid: int
    tls: ssl.SSLContext

    async def connect(self) -> RawSession:
        return await connect(self.address, self.token, self.tls)


def acquire_frame(number: int) -> bytes:
    return frames.encode_q(WAIT_S, HELD_S, owner(), KEY % number)


def permit_frame(number: int) -> bytes:
    return frames.encode_w(WAIT_S, HELD_S, owner(), [KEY % number], 5, 1, 1)


async def holders(name: str, frame: Callable[[int], bytes], leader: Leader, count: int) -> list[Figure]:
    before = await settled_bytes(leader.pid)
    await ask_many(await leader.connect(), count, frame, answered=True)
    return [Figure(name, (await settled_bytes(leader.pid) - before) / count, "bytes")]


async def waiters(leader: Leader, count: int) -> list[Figure]:
    """Each waiter has its own held key, which is the worst case. The locks themselves are not counted."""
    await ask_many(await leader.connect(), count, acquire_frame, answered=True)
    before = await settled_bytes(leader.pid)

    async def queue(first: int) -> None:
        wanted = min(WAITERS_A_SESSION, count - first)
        await ask_many(
            await leader.connect(), wanted, lambda number: acquire_frame(first + number), answered=False
        )

    await asyncio.gather(*map(queue, range(0, count, WAITERS_A_SESSION)))
    return [Figure(WAITER, (await settled_bytes(leader.pid) - before) / count, "bytes")]


async def sessions(leader: Leader, count: int) -> list[Figure]:
    before = await settled_bytes(leader.pid)
    idle = await idle_cpu("CPU of an idle leader", leader.pid)
    before_ns = cpu_ns([leader.pid])
    for first in range(0, count, OPENED_AT_ONCE):
        await asyncio.gather(*(leader.connect() for _ in range(min(OPENED_AT_ONCE, count - first))))
    opening_ns = cpu_ns([leader.pid]) - before_ns
    return [
        idle,
        await idle_cpu(f"CPU with {count:,} idle sessions", leader.pid),
        Figure("CPU to open a session", opening_ns / count / 1e6, "ms"),
        Figure(IDLE, before / MIB, "MiB"),
        Figure(SESSION, (resident_bytes(leader.pid) - before) / count / 1024, "KiB"),
    ]


def at_the_limits(measured: dict[str, float]) -> Figure:
    """Add up the memory of a leader that has reached all its default limits."""
    limits = NodeLimits()
    total = (
        measured[IDLE] * MIB
        + measured[SESSION] * 1024 * limits.sessions
        + measured[LOCK] * limits.keys
        + measured[WAITER] * limits.waiters
    )
    return Figure("Memory at all default limits with plain locks, calculated", total / MIB, "MiB")


def on_leader(
    nodes: ThreeNodes, measure: Callable[[Leader, int], Awaitable[list[Figure]]], count: int
) -> list[Figure]:
    """Each measurement starts its own nodes, so that it cannot reuse freed memory."""
    raise_descriptor_limit()
    with nodes:
        with nodes.blocking("") as lock, lock("ready"):  # The raw sessions do not retry.
            index = nodes.leader()
        leader = Leader(nodes.addresses[index], nodes.token, nodes.pids()[index], nodes.tls_context)
        return uvloop.run(measure(leader, count))


def figures(quick: bool) -> list[Figure]:
    found = on_leader(ThreeNodes(), sessions, 50 if quick else SESSIONS)
    found += on_leader(ThreeNodes(), partial(holders, LOCK, acquire_frame), 2_000 if quick else LOCKS)
    found += on_leader(ThreeNodes(), waiters, 1_000 if quick else WAITERS)
    return [*found, at_the_limits({figure.name: figure.value for figure in found})]


def permit_figures(quick: bool) -> list[Figure]:
    permits = partial(holders, "Memory per permit or reader", permit_frame)
    return on_leader(Standalone(), permits, 2_000 if quick else PERMITS)
