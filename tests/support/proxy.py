"""A TCP proxy whose connections a test can cut with data in flight."""

import asyncio
from collections import deque

from tests.support.fake_server import stop_listening


class _End(asyncio.Protocol):
    """One side of a proxied connection."""

    def __init__(self, pair):
        self.pair = pair
        self.transport: asyncio.Transport | None = None
        self.other: _End | None = None
        self._early: list[bytes] = []
        self._delayed: deque[bytes] = deque()

    def connection_made(self, transport):
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport
        self.pair.made(self)

    def data_received(self, data):
        if self.pair.delay_s:
            self._delayed.append(data)  # Timers that are due together can run in any order.
            asyncio.get_running_loop().call_later(self.pair.delay_s, self._forward_oldest)
        else:
            self._forward(data)

    def _forward_oldest(self):
        if not self.transport.is_closing():
            self._forward(self._delayed.popleft())

    def _forward(self, data):
        if self.other is not None and self.other.transport is not None:
            self.other.transport.write(data)
        else:
            self._early.append(data)

    def joined(self, other):
        self.other = other
        assert other.transport is not None
        for data in self._early:
            other.transport.write(data)
        self._early.clear()

    def connection_lost(self, exc):
        self.pair.cut()


class _Pair:
    def __init__(self, proxy):
        self._proxy = proxy
        self.delay_s = proxy.delay_s
        self._ends: list[_End] = []
        self._over = False

    def made(self, end):
        self._ends.append(end)
        if self._over:
            self._abort()
        elif len(self._ends) == 1:
            self._proxy.pairs.append(self)
            self._proxy.dial(self)
        else:
            first, second = self._ends
            first.joined(second)
            second.joined(first)

    def cut(self):
        """Abort both sides and discard buffered data."""
        if not self._over:
            self._over = True
            self._proxy.pairs.remove(self)
        self._abort()

    def _abort(self):
        for end in self._ends:
            if end.transport is not None and not end.transport.is_closing():
                end.transport.abort()


class Proxy:
    """Forwards to one address, after `delay_s` in each direction."""

    def __init__(self, target, delay_s=0):
        self.delay_s = delay_s
        self._host, _, port = target.rpartition(":")
        self._port = int(port)
        self._server: asyncio.Server | None = None
        self._dialling: set[asyncio.Task[None]] = set()
        self.pairs: list[_Pair] = []
        self.address = ""

    async def start(self, host="127.0.0.1"):
        loop = asyncio.get_running_loop()
        self._server = await loop.create_server(lambda: _End(_Pair(self)), host, 0)
        self.address = f"{host}:{self._server.sockets[0].getsockname()[1]}"

    def dial(self, pair):
        task = asyncio.ensure_future(self._dial(pair))
        self._dialling.add(task)
        task.add_done_callback(self._dialling.discard)

    async def _dial(self, pair):
        try:
            loop = asyncio.get_running_loop()
            await loop.create_connection(lambda: _End(pair), self._host, self._port)
        except OSError:
            pair.cut()

    def cut_one(self, rng):
        if self.pairs:
            rng.choice(self.pairs).cut()

    async def stop(self):
        assert self._server is not None
        await stop_listening(self._server)
        for pair in list(self.pairs):
            pair.cut()
        if self._dialling:
            await asyncio.wait(self._dialling)
