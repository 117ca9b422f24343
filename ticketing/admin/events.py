"""Read the events of all nodes as one feed, for `events`, the dashboard and the support bundle."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import aclosing, suppress
from time import time_ns
from typing import Any, NamedTuple

import msgspec

from ticketing.admin import old_nodes
from ticketing.admin.client import AdminClient, Reply, require_any, with_query
from ticketing.admin.errors import AdminError
from ticketing.admin.event_text import describe
from ticketing.admin.models import PAGE_MAX, StreamEvent, objects, parse
from ticketing.units import MS

PATH = "/v1/events?kinds=leader,gate,member,overload,lock,audit&after=0"
RETRY_S = 1.0
RETRY_BUSY_S = 10.0
"""The pause after a node refuses the stream, because it has too many readers."""
STORED_PER_SHOWN = 4
"""One line of the feed stands for up to this many events of one node."""
OLD_NODE_READ_S = 1.0
"""A node up to 1.1 does not mark the end of its stored events, so it is read for this long."""
SAME_EVENT_MS = 5_000
"""Equal messages from different nodes within this time describe one event."""
REMEMBERED_MAX = 4_096
"""More than the events that a node keeps in memory."""

Node = tuple[str, str]
"""A name and an admin address."""
Entry = dict[str, Any]
"""An event of `GET /v1/events`, with the reporting `node` and an unescaped `message` added."""


class Recent(NamedTuple):
    """The events that the nodes still store, oldest first, and each node's reply."""

    events: list[Entry]
    replies: list[Reply]


class EventFeed:
    """Merges the nodes' events. One that several nodes report, such as an election, appears once."""

    def __init__(self, client: AdminClient, nodes: Callable[[], Iterable[Node]] | None = None) -> None:
        """`nodes` returns the nodes to read, which may change. The default is those of admin.toml."""
        self._client = client
        self._nodes = nodes or (lambda: client.access.nodes)
        self._duplicates = _Duplicates()

    async def recent(self, wanted: int) -> Recent:
        """Return the newest `wanted` events. This needs no leader, but raises `AdminError` if no node responds."""
        replies = require_any(await asyncio.gather(*(self._stored(*node, wanted) for node in self._nodes())))
        found = [(reply.name, raw) for reply in replies if reply.body for raw in reply.body["events"]]
        found = sorted(
            _Duplicates.prefer_streamed(found), key=lambda pair: parse(StreamEvent, pair[1]).time_ms
        )
        return Recent([entry for name, raw in found if (entry := self._entry(name, raw))][-wanted:], replies)

    async def follow(self, replies: Iterable[Reply], emit: Callable[[Entry], None]) -> None:
        """Emit the events that follow `recent` until cancelled. Raises `AdminError` if all nodes refuse the token."""
        errors = {reply.name: None if reply.body else reply.error for reply in replies}

        def reached(name: str, error: AdminError | None) -> None:
            if (error is None) != (errors.get(name) is None):
                emit(_reachability(name, error))
            errors[name] = error
            if error is not None and all(each and each.refused for each in errors.values()):
                raise error

        async def follow_node(name: str, address: str) -> None:
            while True:
                try:
                    async with aclosing(self._stream(address)) as stream:
                        async for raw in stream:
                            reached(name, None)
                            if entry := self._entry(name, raw):
                                emit(entry)
                except AdminError as error:
                    reached(name, error)
                    if error.code == "too_many_readers":
                        await asyncio.sleep(RETRY_BUSY_S)
                await asyncio.sleep(RETRY_S)

        tasks: dict[Node, asyncio.Task[None]] = {}
        try:
            while True:
                nodes = set(self._nodes())
                for node in tasks.keys() - nodes:
                    tasks.pop(node).cancel()
                for node in nodes - tasks.keys():
                    tasks[node] = asyncio.create_task(follow_node(*node))
                failed, _ = await asyncio.wait(
                    tasks.values(), timeout=RETRY_S, return_when=asyncio.FIRST_EXCEPTION
                )
                await asyncio.gather(*failed)
        finally:
            for task in tasks.values():
                task.cancel()
            await asyncio.gather(*tasks.values(), return_exceptions=True)

    async def _stored(self, name: str, address: str, wanted: int) -> Reply:
        try:
            events = await self._from_memory(address)
        except AdminError as error:
            return Reply(name, address, None, error)
        failure = None
        try:
            async for page in self._from_history(address, wanted):
                events += page
        except AdminError as error:
            if not (old_nodes.lacks_route(error) or error.code == "history_off"):
                failure = AdminError("no_history", str(error))
        return Reply(name, address, {"events": events}, failure)

    async def _from_memory(self, address: str) -> list[Entry]:
        try:
            body = await self._client.call(address, "GET", f"{PATH}&follow=false")
            return objects(body.get("events"))
        except AdminError as error:
            if not old_nodes.lacks_parameter(error):
                raise
        events = []
        with suppress(TimeoutError):
            async with asyncio.timeout(OLD_NODE_READ_S), aclosing(self._stream(address)) as stream:
                async for raw in stream:
                    events.append(raw)  # noqa: PERF401 - a comprehension would lose them at the timeout
        return events

    async def _from_history(self, address: str, wanted: int) -> AsyncGenerator[list[Entry], None]:
        """Yield the events that a node has on disk. Nodes up to 1.2 have only expiries and revocations there."""
        query = {"kinds": "expired,revoked", "limit": min(wanted, PAGE_MAX)}
        body = await self._client.call(address, "GET", with_query("/v1/history", query))
        yield [_as_streamed(raw) for raw in reversed(objects(body.get("events")))]
        before = None
        for _ in range(0, wanted * STORED_PER_SHOWN, PAGE_MAX):
            body = await self._client.call(
                address, "GET", with_query("/v1/history/events", {"before": before})
            )
            yield objects(body.get("events"))
            if not (before := body.get("next")):
                return

    async def _stream(self, address: str) -> AsyncGenerator[Entry, None]:
        first = True
        async with aclosing(self._client.lines(address, PATH)) as lines:
            async for line in lines:
                try:
                    raw = msgspec.json.decode(line, type=Entry)
                except msgspec.DecodeError:  # Keep-alive lines are blank.
                    raw = {}
                # A gap at the start only counts the events that the node no longer stores.
                if raw.get("kind") != "gap":
                    yield raw
                elif not first:
                    yield raw | {"time_ms": time_ns() // MS}
                first = False

    def _entry(self, node: str, raw: Entry) -> Entry | None:
        event = parse(StreamEvent, raw)
        message = describe(event, node)
        if not message or self._duplicates.is_repeat(event, node, message):
            return None
        return raw | {"time_ms": event.time_ms, "node": node, "message": message}


class _Duplicates:
    """Decides which report of an event the feed shows. An event can arrive again in three ways."""

    def __init__(self) -> None:
        self._numbers: defaultdict[str, dict[object, None]] = defaultdict(dict)
        """A node sends its events again after a reconnection. Numbers restart with it, so the key includes the time."""
        self._ended_tokens: dict[str | None, None] = {}
        """An expiry or a revocation is in a stream, and also among the stored grants of every node."""
        self._messages: dict[str, tuple[str, float]] = {}
        """Several nodes report the same thing, such as an election. The value is the node and time that were shown."""

    @staticmethod
    def prefer_streamed(found: list[tuple[str, Entry]]) -> list[tuple[str, Entry]]:
        """Drop the copies that `_as_streamed` made of events that a stream has too. The stream's event says more."""
        streamed = {raw.get("token") for _, raw in found if raw.get("number")}
        return [
            (name, raw) for name, raw in found if raw.get("number") != 0 or raw.get("token") not in streamed
        ]

    def is_repeat(self, event: StreamEvent, node: str, message: str) -> bool:
        """Note a report, and return whether the feed already has its event."""
        if event.number and _remember(self._numbers[node], (event.number, event.time_ms)):
            return True
        if event.what in ("expired", "revoked"):
            return _remember(self._ended_tokens, event.token)
        reporter, shown_ms = self._messages.get(message, ("", -SAME_EVENT_MS))
        if abs(event.time_ms - shown_ms) < SAME_EVENT_MS and (reporter != node or event.kind == "leader"):
            return True
        _remember(self._messages, message, (node, event.time_ms))
        return False


def _remember(recent: dict[Any, Any], key: object, value: object = None) -> bool:
    """Store a key in a bounded dictionary, and return whether it was there already."""
    known = key in recent
    recent[key] = value
    if len(recent) > REMEMBERED_MAX:
        del recent[next(iter(recent))]
    return known


def _reachability(node: str, error: AdminError | None) -> Entry:
    """Return the feed's own event about a stream that has failed or resumed."""
    if error is None:
        message = f"{node} is reachable again"
    elif error.code == "too_many_readers":
        message = f"the events of {node} are missing until another reader closes ({error})"
    else:
        message = f"{node} is unreachable ({error})"
    what = "reachable" if error is None else "unreachable"
    return {"time_ms": time_ns() // MS, "kind": "node", "what": what, "node": node, "message": message}


def _as_streamed(end: Entry) -> Entry:
    """Give the end of a grant the keys that it has in the stream. This also keeps notes out of support bundles."""
    details = ("owner", "next_token", "who", "why") if end.get("what") == "revoked" else ("held_ms",)
    names = ("time_ms", "what", "key", "token", "name", "token_name", *details)
    return {"number": 0, "kind": "lock"} | {name: end.get(name) for name in names}
