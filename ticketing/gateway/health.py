"""The readiness check. Without a client token, the gateway can only test whether nodes accept connections."""

from __future__ import annotations

import asyncio
import time

from ticketing.protocol.fields import split_address

CONNECT_S = 0.5
CACHE_S = 1.0


class Reachability:
    """Probes the nodes on demand, at most once per `CACHE_S` however many callers ask."""

    def __init__(self, addresses: tuple[str, ...]) -> None:
        self._addresses = addresses
        self._probe: asyncio.Future[list[bool]] | None = None
        self._started_s = 0.0

    async def any_node(self) -> bool:
        """Return whether some node accepts a TCP connection."""
        if self._probe is None or time.monotonic() - self._started_s > CACHE_S:
            self._started_s = time.monotonic()
            self._probe = asyncio.gather(*map(_accepts, self._addresses))
        return any(await asyncio.shield(self._probe))


async def _accepts(address: str) -> bool:
    try:
        async with asyncio.timeout(CONNECT_S):
            loop = asyncio.get_running_loop()
            transport, _ = await loop.create_connection(asyncio.Protocol, *split_address(address))
    except OSError:
        return False
    transport.close()
    return True
