"""The worker for the Python library and for HTTP. benchmarks/README.md defines its protocol."""

import asyncio
import contextlib
import json
import sys
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import uvloop

from benchmarks.gateway import HttpClient
from ticketing import TicketBroker
from ticketing.protocol.fields import split_address

type Json = dict[str, Any]
type Caller = Callable[[], Awaitable[object]]


async def library_caller(
    broker: TicketBroker, lease_s: float, keys: list[str], command: Json, stack: contextlib.AsyncExitStack
) -> Caller:
    if command.get("pool"):
        lock = partial(broker.semaphore, keys[0], lease=lease_s)
    elif command.get("limit"):
        lock = partial(broker.semaphore, keys[0], command["limit"], weight=command["weight"], lease=lease_s)
    elif len(keys) > 1:
        lock = partial(broker.lock_all, keys, lease=lease_s)
    else:
        lock = partial(broker.lock, keys[0], shared=command.get("shared", False), lease=lease_s)

    async def pair() -> None:
        async with lock():
            pass

    async def extend() -> None:
        if not await ticket.extend():
            raise RuntimeError(f"the lock on {keys[0]} was lost")

    if not command.get("call"):
        return pair
    ticket = await stack.enter_async_context(lock())
    return extend if command["call"] == "extend" else partial(broker.inspect, keys[0])


async def http_caller(
    settings: Json, keys: list[str], command: Json, stack: contextlib.AsyncExitStack
) -> Caller:
    """Each caller has its own keep-alive connection to the gateway."""
    _, port = split_address(settings["addrs"][0])
    client = await stack.enter_async_context(HttpClient(port, settings["token"]))
    key, lease_s = keys[0], settings["lease_ms"] / 1000
    fields: Json = {"keys": keys} if len(keys) > 1 else {"key": key, "shared": command.get("shared", False)}
    if command.get("pool"):
        fields["pool"] = True
    elif command.get("limit"):
        fields |= {"limit": command["limit"], "weight": command["weight"]}
    acquire = partial(client.post, "/v1/acquire", lease=lease_s, **fields)
    release = partial(client.post, "/v1/release", key=key)

    async def pair() -> None:
        await release(token=(await acquire())["token"])

    if not command.get("call"):
        return pair
    token = (await acquire())["token"]
    stack.push_async_callback(release, token=token)
    if command["call"] == "extend":
        return partial(client.post, "/v1/extend", key=key, token=token, lease=lease_s)
    return partial(client.post, "/v1/inspect", key=key)


async def repeat(callers: list[Caller], seconds: float) -> Json:
    end_s, pairs = time.monotonic() + seconds, 0

    async def loop(caller: Caller) -> None:
        nonlocal pairs
        await caller()
        while time.monotonic() < end_s:
            pairs += 1
            await caller()

    await asyncio.gather(*map(loop, callers))
    return {"pairs": pairs, "seconds": seconds}


async def serve(settings: Json) -> None:
    async with contextlib.AsyncExitStack() as connection, contextlib.AsyncExitStack() as stack:
        new_caller: Callable[..., Awaitable[Caller]] = partial(http_caller, settings)
        if settings["client"] == "ticketing":
            broker = TicketBroker(settings["addrs"], token=settings["token"], tls=settings["ca_file"])
            await connection.enter_async_context(broker)
            new_caller = partial(library_caller, broker, settings["lease_ms"] / 1000)
        callers = [await new_caller([key], {}, stack) for key in settings["keys"]]
        await callers[0]()
        print("ready", flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            command = json.loads(line)
            if "callers" in command:
                await stack.aclose()
                callers = [await new_caller(keys, command, stack) for keys in command["callers"]]
                print("ready", flush=True)
            else:
                print(json.dumps(await repeat(callers, command["seconds"])), flush=True)


if __name__ == "__main__":
    uvloop.run(serve(json.loads(sys.argv[1])))
