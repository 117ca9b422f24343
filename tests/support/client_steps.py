"""Steps that many client tests share."""

import asyncio
import socket
import time

import pytest

from tests.support.waiting import soon
from ticketing.client import TicketError
from ticketing.client.net import resolver
from ticketing.protocol import frames


async def acquiring(broker, wait=5, lease=30, budget=0):
    return await broker.acquire("key", wait, lease, budget)


async def held(server, broker, token=7, lease=30):
    call = asyncio.ensure_future(acquiring(broker, lease=lease))
    (await server.next(frames.Q)).grant(token)
    return await call


async def failure(call):
    # Not `asyncio.timeout`: a cancelled acquire may be a TicketError as well.
    await asyncio.wait([call], timeout=5)
    assert call.done()
    with pytest.raises(TicketError) as caught:
        await call
    return caught.value


async def two_nodes(new_server, new_broker):
    """Start two servers that both name the first as leader."""
    first = await new_server()
    second = await new_server(leader=first.address)
    broker = new_broker(first, second)
    assert await broker.wait_ready(5)
    await soon(lambda: len(dispatcher_of(broker).pool.sessions) == 2)
    return first, second, broker


def dispatcher_of(broker):
    """Return the dispatcher on the test's loop, or the background one if there is none."""
    return broker._runtime.dispatchers()[0]


def extended_leases(broker):
    fast = broker._runtime.fast_path
    return {*broker._runtime.extender.leases, *(fast.extender.leases if fast else ())}


def slow_name_server(monkeypatch, delay_s):
    """Make every lookup slow. Names that start with `gone` do not exist, and the others resolve to 127.0.0.1."""
    look_up = resolver._look_up

    def slow(host, port, flags):
        if flags & socket.AI_NUMERICHOST:
            return look_up(host, port, flags)
        time.sleep(delay_s)
        if host.startswith("gone"):
            raise socket.gaierror(socket.EAI_NONAME, "no such name")
        return look_up("127.0.0.1", port, flags)

    monkeypatch.setattr(resolver, "_look_up", slow)
    monkeypatch.setattr(resolver, "_answers", {})


def resolve_names_to_loopback(monkeypatch):
    """Make every host resolve to 127.0.0.1, so that a local server can pose as a remote one."""
    look_up = resolver._look_up
    monkeypatch.setattr(resolver, "_look_up", lambda _, port, flags: look_up("127.0.0.1", port, flags))


def ticket_of(entered):
    """The ticket of what a lock's or a mutex's block has just yielded."""
    return getattr(entered, "ticket", entered)
