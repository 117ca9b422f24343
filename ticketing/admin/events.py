"""Read the event streams of all nodes as one feed, and describe events for people."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import aclosing, suppress
from time import time_ns
from typing import Any, NamedTuple

import msgspec

from ticketing.admin import old_nodes
from ticketing.admin.client import AdminClient, Reply, require_any
from ticketing.admin.errors import AdminError
from ticketing.admin.keys import with_token_name
from ticketing.admin.models import StreamEvent, objects, parse
from ticketing.units import MS

PATH = "/v1/events?kinds=leader,gate,member,overload,lock,audit&after=0"
RETRY_S = 1.0
OLD_NODE_READ_S = 1.0
"""A node up to 1.1 does not mark the end of its stored events, so it is read for this long."""
SAME_EVENT_MS = 5_000
"""Equal messages from different nodes within this time describe one event."""
REMEMBERED_MAX = 4_096
"""More than the events that a node stores."""

_AUDIT_FIRST = ("key", "token", "place", "of", "why", "reason", "who")
_AUDIT_HIDDEN = ("command", "id", "owner", "incarnation", "domain", "message")
"""Identifiers that would crowd the line. The node's own log has them."""
_ROLES = {"voter": "is a voter", "not_voting": "is a member without a vote", "removed": "left the cluster"}

Entry = dict[str, Any]
"""An event of `GET /v1/events`, with the reporting `node` and an unescaped `message` added."""


class Recent(NamedTuple):
    """The events that the nodes still store, oldest first, and each node's reply."""

    events: list[Entry]
    replies: list[Reply]


class EventFeed:
    """Merges the nodes' events. One that several nodes report, such as an election, appears once."""

    def __init__(self, client: AdminClient) -> None:
        self._client = client
        self._read: dict[str, dict[object, None]] = {name: {} for name, _ in client.access.nodes}
        """Each node's events so far. Numbers restart with the process, so a reconnection reads all again."""
        self._shown: dict[str, tuple[str, float]] = {}
        """The node and time of recent messages."""

    async def recent(self) -> Recent:
        """Return the stored events. This needs no leader, but raises `AdminError` if no node responds."""
        replies = require_any(
            await asyncio.gather(*(self._stored(*node) for node in self._client.access.nodes))
        )
        found = [(reply.name, raw) for reply in replies if reply.body for raw in reply.body["events"]]
        found.sort(key=lambda pair: parse(StreamEvent, pair[1]).time_ms)
        return Recent([entry for name, raw in found if (entry := self._entry(name, raw))], replies)

    async def follow(self, replies: Iterable[Reply], emit: Callable[[Entry], None]) -> None:
        """Emit the events that follow `recent` until cancelled. Raises `AdminError` if all nodes refuse the token."""
        errors = {reply.name: reply.error for reply in replies}

        def reached(name: str, error: AdminError | None) -> None:
            if (error is None) != (errors[name] is None):
                what = "reachable" if error is None else "unreachable"
                message = (
                    f"{name} is reachable again" if error is None else f"{name} is unreachable ({error})"
                )
                emit(
                    {
                        "time_ms": time_ns() // MS,
                        "kind": "node",
                        "what": what,
                        "node": name,
                        "message": message,
                    }
                )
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
                await asyncio.sleep(RETRY_S)

        tasks = [asyncio.create_task(follow_node(*node)) for node in self._client.access.nodes]
        try:
            await asyncio.gather(*tasks)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _stored(self, name: str, address: str) -> Reply:
        try:
            try:
                body = await self._client.call(address, "GET", f"{PATH}&follow=false")
                events = objects(body.get("events"))
            except AdminError as error:
                if not old_nodes.lacks_parameter(error):
                    raise
                events = []
                with suppress(TimeoutError):
                    async with asyncio.timeout(OLD_NODE_READ_S), aclosing(self._stream(address)) as stream:
                        async for raw in stream:
                            events.append(raw)
        except AdminError as error:
            return Reply(name, address, None, error)
        return Reply(name, address, {"events": events})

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
        event, read = parse(StreamEvent, raw), self._read[node]
        message = describe_local(event, node) or _describe_state(event, node)
        # A revocation is also a `lock` event, which reads the same on every node.
        if not message or event.event == "lock revoked" or (event.number, event.time_ms) in read:
            return None
        _remember(read, (event.number, event.time_ms), None)
        reporter, shown_ms = self._shown.get(message, ("", -SAME_EVENT_MS))
        if abs(event.time_ms - shown_ms) < SAME_EVENT_MS and (reporter != node or event.kind == "leader"):
            return None
        _remember(self._shown, message, (node, event.time_ms))
        return raw | {"time_ms": event.time_ms, "node": node, "message": message}


def _remember(recent: dict[Any, Any], key: object, value: object) -> None:
    recent[key] = value
    if len(recent) > REMEMBERED_MAX:
        del recent[next(iter(recent))]


def describe_local(event: StreamEvent, node: str) -> str:
    """Describe an event that only the stream of `node` reveals. Return "" for any other."""
    match event.kind, event.what:
        case "gate", "step":
            return f"{node}: the wall clock jumped by {event.step_ms:+.0f} ms"
        case "overload", "loop":
            return f"{node}: the event loop stalled"
        case "member", "change":
            return f"replacing {event.place}: {event.stage.replace('_', ' ')}, {event.text}".removesuffix(
                ", "
            )
        case "lock", "skipped":
            client = with_token_name(event.name or "an unnamed client", event.token_name)
            return f"{event.key}: skipped the waiters of {client}, which does not answer"
        case "audit", _:
            # Elsewhere `command` is an id, but here it is the route.
            route = event.facts.get("command") if event.event.startswith("admin command") else None
            subject = f"{event.event} {route}" if route else event.facts.get("message") or event.event
            fields = (dict.fromkeys(_AUDIT_FIRST) | event.facts).items()
            shown = [
                f"{name} {value}"
                for name, value in fields
                if name not in _AUDIT_HIDDEN and value not in (None, "")
            ]
            return f"{node}: {subject} ({', '.join(shown)})".removesuffix(" ()")
    return ""


def _describe_state(event: StreamEvent, node: str) -> str:
    """Describe a change that the dashboard learns from statuses and the history instead."""
    match event.kind, event.what:
        case "leader", _:
            leader = event.leader.place
            return f"{leader} is the leader in term {event.term}" if leader else f"{node} knows no leader"
        case "gate", "gate" if event.gate in ("open", "closed"):
            return f"{node}: the clock check {'passes' if event.gate == 'open' else 'fails'}"
        case "member", "redundancy" if event.redundancy is not None:
            if event.redundancy < 0:
                return f"{node} cannot reach a majority"
            return f"{node}: failures tolerated {event.redundancy}"
        case "member", role if role in _ROLES:
            return f"{event.place} (id {event.node_id}) {_ROLES[role]}"
        case "overload", "counts":
            counts = ", ".join(f"{name} {count}" for name, count in event.counts.items())
            return f"{node} refused requests ({counts})"
        case "lock", "expired" | "revoked":
            holder = with_token_name(event.name or "an unnamed client", event.token_name)
            cause = f", by {event.who}, reason: {event.why}" if event.who else ""
            return f"{event.key} {event.what}: {holder}{cause}, token {event.token}"
        case "gap", _:
            return f"{node}: events were lost, because this reader was too slow"
    return ""
