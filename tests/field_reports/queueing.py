"""Reads a key's wait queue through the admin API."""

from __future__ import annotations

from tests.e2e.cluster import NodeProcess
from tests.e2e.waiting import until_async


async def waiters(node: NodeProcess, key: str) -> int:
    shown = await node.admin_request("GET", f"/v1/locks/{key}")
    return len(shown["waiters"])


async def until_waiting(node: NodeProcess, key: str, count: int) -> None:
    """Wait until the key has exactly `count` waiters."""

    async def counted() -> bool:
        return await waiters(node, key) == count

    await until_async(counted, f"{count} waiters for {key}", 30)
