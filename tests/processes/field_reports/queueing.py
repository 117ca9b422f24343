"""Reads a key's wait queue through the admin API."""

from collections.abc import Awaitable, Callable

from tests.support.cluster import NodeProcess
from tests.support.waiting import until_async
from tests.support.wire import WireSession


async def waiters(node: NodeProcess, key: str) -> int:
    shown = await node.admin_request("GET", f"/v1/locks/{key}")
    return len(shown["waiters"])


async def until_waiting(node: NodeProcess, key: str, count: int) -> None:
    """Wait until the key has exactly `count` waiters."""

    async def counted() -> bool:
        return await waiters(node, key) == count

    await until_async(counted, f"{count} waiters for {key}", 30)


OpenSession = Callable[[], Awaitable[WireSession]]
