"""Requests and responses over the peer links, in small parts at a bounded rate.

The asking node requests each part, so a link never has more than one of them ahead of a Raft message.
"""

import asyncio
import contextlib
import io
from collections.abc import Awaitable, Callable
from itertools import count
from typing import Any

import msgspec

from ticketing.server.history.copying.messages import (
    Ask,
    More,
    Part,
    Request,
    Response,
    decode_frame,
    decode_response,
    encode,
)
from ticketing.server.node.management.history_peers import HistoryPeer, HistoryPeers
from ticketing.server.raft.types import MIB

BYTES_PER_S = 2 * MIB
BUSY_BYTES_PER_S = MIB // 8
"""The rate while the cluster serves locks. Each page delays a few calls, and at this rate they are about 1 %."""
PART_BYTES = 64 * 1024
RESPONSE_BYTES_MAX = 128 * MIB
"""A page has at least one whole span. This is well above a span of the largest key sets."""
WAIT_S = 15
"""Longer than the source waits for its disk."""


class CopyError(Exception):
    """The copy from one source cannot go on. The text says why."""


class Exchange:
    """Asks one peer at a time, and answers one request for each peer."""

    def __init__(self, peers: HistoryPeers, answer: Callable[[Request], Awaitable[Response]]) -> None:
        self._peers = peers
        self._answer = answer
        self._ids = count(1)
        self._awaited: dict[tuple[int, type, int], asyncio.Future[Any]] = {}
        """The frames that are due, by the peer's incarnation, their type and their id."""
        self._answering: dict[int, asyncio.Task[None]] = {}
        self._applied = peers.applied
        peers.on_frame = self._receive

    def close(self) -> None:
        """Stop answering."""
        self._peers.on_frame = None
        for task in self._answering.values():
            task.cancel()

    async def ask(self, peer: HistoryPeer, request: Request) -> Response:
        """Return a peer's response. Raises `CopyError`."""
        frame: Ask | More = Ask(next(self._ids), request)
        received = bytearray()
        while len(received) <= RESPONSE_BYTES_MAX:
            part = await self._send_and_wait(peer.incarnation, frame, Part)
            received += part.data
            await asyncio.sleep(len(part.data) / self._bytes_per_s())
            if part.last:
                try:
                    return decode_response(received)  # type: ignore[no-any-return]
                except msgspec.DecodeError as error:
                    raise CopyError(f"its response is malformed: {error}") from None
            frame = More(frame.id)
        raise CopyError(f"its response has more than {RESPONSE_BYTES_MAX // MIB} MiB")

    def _bytes_per_s(self) -> int:
        """The cluster counts as busy if this node has applied an entry since the previous part."""
        before, self._applied = self._applied, self._peers.applied
        return BYTES_PER_S if self._applied == before else BUSY_BYTES_PER_S

    async def _send_and_wait[T](self, incarnation: int, frame: Ask | More | Part, reply: type[T]) -> T:
        key = incarnation, reply, frame.id
        awaited: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        self._awaited[key] = awaited
        try:
            sent = self._peers.send(incarnation, encode(frame))
            for _ in range(WAIT_S):
                if not (sent and self._peers.is_linked(incarnation)):
                    raise CopyError("the link to it has closed")
                if (await asyncio.wait([awaited], timeout=1))[0]:
                    return awaited.result()
            raise CopyError(f"it has not responded for {WAIT_S} s")
        finally:
            del self._awaited[key]

    def _receive(self, incarnation: int, payload: bytes) -> None:
        """Raises `msgspec.DecodeError`, on which the node closes the link."""
        frame = decode_frame(payload)
        if isinstance(frame, Ask):
            if previous := self._answering.get(incarnation):
                previous.cancel()
            self._answering = {each: task for each, task in self._answering.items() if not task.done()}
            self._answering[incarnation] = asyncio.create_task(self._respond(incarnation, frame, previous))
            return
        awaited = self._awaited.get((incarnation, type(frame), frame.id))
        if awaited is not None and not awaited.done():
            awaited.set_result(frame)

    async def _respond(self, incarnation: int, ask: Ask, previous: asyncio.Task[None] | None) -> None:
        if previous is not None:
            await asyncio.wait([previous])
        encoded = encode(await self._answer(ask.request))
        rest = io.BytesIO(encoded)
        with contextlib.suppress(CopyError):  # The peer notices the silence, and asks again.
            while len(encoded) - rest.tell() > PART_BYTES:
                await self._send_and_wait(incarnation, Part(ask.id, rest.read(PART_BYTES), False), More)
            self._peers.send(incarnation, encode(Part(ask.id, rest.read(), True)))
