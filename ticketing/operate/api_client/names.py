"""Resolve host names for the commands and the gateway, outside the time limits of their requests.

A dead name server costs 5 s, which is longer than a node gets to respond. The process therefore waits for one full
lookup of each name, and later uses that answer whenever a new lookup is slow.
"""

import asyncio
import contextlib
import socket
import ssl
import time
from collections.abc import Coroutine
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

from ticketing.common.inputs.addresses import is_name
from ticketing.operate.api_client.port_forward import forwarded_port, is_forwarded
lazy from ticketing.client.net.resolver import Resolver, SocketAddress

NEXT_ADDRESS_S = 0.25
"""A name's next address is tried after this long, so that a dead IPv6 route costs little (RFC 8305)."""


def _resolver(host: str) -> Resolver:
    return Resolver(host, 0, time.monotonic_ns)


async def resolve(host: str) -> list[SocketAddress]:
    """Return the host's addresses with port 0, or raise `ResolveError`."""
    return await _resolver(host).addresses()


async def prepare(host: str) -> None:
    """Make sure that `resolve` returns quickly from now on, or raise `ResolveError`."""
    if is_name(host) and not _resolver(host).has_answer:
        await resolve(host)


def run_blocking[T](lookups: Coroutine[Any, Any, T]) -> T:
    """Like `asyncio.run`, but this thread may already run an event loop, as in an application's async test."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        pass
    else:
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(asyncio.run, lookups).result()
    return asyncio.run(lookups)  # On this thread, Ctrl-C ends the wait at once.


def connect(host: str, port: int, timeout_s: float) -> socket.socket:
    """Like `socket.create_connection`, but with `resolve`."""
    if is_forwarded(host):
        return socket.create_connection(("127.0.0.1", forwarded_port(host, port)), timeout_s)
    *others, last = [address[0] for _, address in run_blocking(resolve(host))]
    for ip in others:
        with contextlib.suppress(OSError):
            return socket.create_connection((ip, port), timeout_s)
    return socket.create_connection((last, port), timeout_s)


async def open_connection(
    host: str, port: int, tls: ssl.SSLContext | None
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Like `asyncio.open_connection`, but with `resolve`, and through kubectl if that is set up."""
    if is_forwarded(host):
        ips, port = ["127.0.0.1"], await asyncio.to_thread(forwarded_port, host, port)
    else:
        ips = [address[0] for _, address in await resolve(host)] if is_name(host) else [host]
    dial = partial(
        asyncio.open_connection, port=port, ssl=tls, server_hostname=host.rstrip(".") if tls else None
    )
    if len(ips) == 1:
        return await dial(ips[0])
    attempts: list[asyncio.Task[tuple[asyncio.StreamReader, asyncio.StreamWriter]]] = []
    winner = None
    try:
        while winner is None:
            if ips:
                attempts.append(asyncio.create_task(dial(ips.pop(0))))
            if not (running := [attempt for attempt in attempts if not attempt.done()]):
                # A failed handshake says more than an address on which nothing listens.
                return max(attempts, key=lambda each: isinstance(each.exception(), ssl.SSLError)).result()
            await asyncio.wait(
                running, timeout=NEXT_ADDRESS_S if ips else None, return_when=asyncio.FIRST_COMPLETED
            )
            winner = next((each for each in attempts if each.done() and not each.exception()), None)
        return winner.result()
    finally:
        for attempt in attempts:
            if (
                attempt is not winner
                and not attempt.cancel()
                and not attempt.cancelled()
                and not attempt.exception()
            ):
                attempt.result()[1].transport.abort()
