"""Read the events of all nodes as one feed, for `events`, the dashboard and the support bundle."""

import asyncio
from collections import defaultdict
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping
from contextlib import aclosing
from dataclasses import dataclass, replace
from time import time_ns
from typing import Any, NamedTuple

import msgspec

from ticketing.common.units import MS
from ticketing.operate.api_client.client import AdminClient, Reply, require_any, with_query
from ticketing.operate.api_client.errors import AdminError
from ticketing.operate.api_client.event_text import describe
from ticketing.operate.api_client.stored_events import with_values
from ticketing.protocol.reports.models import PAGE_MAX, Coverage, StreamEvent, objects, parse

STREAMED_KINDS = ("leader", "gate", "member", "overload", "lock", "audit")
KINDS = (*STREAMED_KINDS, "node")
"""The feed itself adds the kind `node`, when a node's stream fails or resumes."""
PATH = f"/v1/events?kinds={','.join(STREAMED_KINDS)}&after=0"
RETRY_S = 1.0
RETRY_BUSY_S = 10.0
"""The pause after a node refuses the stream, because it has too many readers."""
STORED_PER_SHOWN = 16
"""One line of the feed stands for up to this many events of one node."""
PAGES_MAX = 400
"""Twice what a history of the default size holds."""
SAME_EVENT_MS = 5_000
"""Equal messages from different nodes within this time describe one event."""
CONTEXT_MS = 600_000
"""Events from this long before a period are read too, because they explain the ones in it."""
REMEMBERED_MAX = 4_096
"""More than the events that a node keeps in memory."""

Node = tuple[str, str]
"""A name and an admin address."""


@dataclass(frozen=True, eq=False)
class Report:
    """An event, as one node reported it."""

    node: str
    event: StreamEvent
    sent: Mapping[str, Any]
    """The event's JSON object, which also has the fields that only a newer node knows."""
    message: str
    """The unescaped line for `events --all`. It is empty if another node has already reported the same."""

    @property
    def time_ms(self) -> float:
        """The time by the reporting node's clock."""
        return self.event.time_ms

    def as_json(self) -> dict[str, Any]:
        """Return the object that `events --json` prints."""
        return {**self.sent, "time_ms": self.time_ms, "node": self.node, "message": self.message}


class Selection(NamedTuple):
    """The events that a reader wants. The default is all."""

    since_ms: int | None = None
    until_ms: int | None = None
    kinds: frozenset[str] = frozenset()

    def includes(self, time_ms: float, *kinds: str) -> bool:
        """Return whether something of this time, and of any of these kinds, is wanted."""
        if time_ms < (self.since_ms or 0) or (self.until_ms is not None and time_ms > self.until_ms):
            return False
        return not self.kinds or not self.kinds.isdisjoint(kinds)


EVERYTHING = Selection()


class Recent(NamedTuple):
    """The reports that the nodes still store, oldest first, and the outcome of reading each node."""

    reports: list[Report]
    replies: list[Reply]
    ends_cut: bool = False
    """A node has more expiries and revocations of the period than one search lists."""

    @property
    def since_ms(self) -> float:
        """From when the longest history has all events. It is 0 if no node says so."""
        kept = (parse(Coverage, reply.body).since_ms for reply in self.replies)
        return min(filter(None, kept), default=0)

    def distinct(self, selection: Selection = EVERYTHING) -> list[Report]:
        """Return the selected reports, without those that only repeat another node's."""
        return [
            each
            for each in self.reports
            if each.message and selection.includes(each.time_ms, each.event.kind)
        ]


class EventFeed:
    """Merges the nodes' events. Each report appears once, however often a node sends it."""

    def __init__(self, client: AdminClient, nodes: Callable[[], Iterable[Node]] | None = None) -> None:
        """`nodes` returns the nodes to read, which may change. The default is those of admin.toml."""
        self._client = client
        self._nodes = nodes or (lambda: client.access.current().nodes)
        self._duplicates = _Duplicates()

    async def recent(self, lines: int, selection: Selection = EVERYTHING) -> Recent:
        """Return at least the reports behind the newest `lines` lines of the selection.

        This needs no leader, but raises `AdminError` if no node responds.
        """
        depth = lines * STORED_PER_SHOWN
        stored = await asyncio.gather(*(self._stored(*node, depth, selection) for node in self._nodes()))
        replies = require_any([reply for reply, _ in stored])
        found = _Duplicates.prefer_streamed([report for _, reports in stored for report in reports])
        found.sort(key=lambda report: (report.time_ms, report.event.number))
        ends_cut = any(sum(not each.event.number for each in reports) >= PAGE_MAX for _, reports in stored)
        return Recent([new for report in found if (new := self._duplicates.admit(report))], replies, ends_cut)

    async def follow(self, replies: Iterable[Reply], emit: Callable[[Report], None]) -> None:
        """Emit the reports that follow `recent` until cancelled. Raises `AdminError` if all nodes refuse the token."""
        errors = {reply.name: None if reply.body is not None else reply.error for reply in replies}

        def reached(name: str, error: AdminError | None) -> None:
            if (error is None) != (errors.get(name) is None):
                emit(_reachability(name, error))
            errors[name] = error
            if error is not None and all(each and each.refused for each in errors.values()):
                raise error

        async def follow_node(name: str, address: str) -> None:
            while True:
                token = ""
                try:
                    async with aclosing(self._stream(name, address)) as stream:
                        async for report in stream:
                            token = token or self._client.token
                            reached(name, None)
                            if new := self._duplicates.admit(report):
                                emit(new)
                except AdminError as error:
                    # A stream that ends with its token is no outage, and the next one repeats what it has missed.
                    if not (token and self._client.token_after(token)):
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

    async def _stored(
        self, name: str, address: str, depth: int, selection: Selection
    ) -> tuple[Reply, list[Report]]:
        try:
            reports = await self._from_memory(name, address)
        except AdminError as error:
            return Reply(name, address, None, error), []
        failure, kept = None, {}
        try:
            reports += await self._ends_of_grants(name, address, depth, selection)
            async for body, page in self._from_disk(name, address, depth, selection):
                reports += page
                kept = {"since_ms": body["since_ms"]} if "since_ms" in body else {}
            if kept:  # A node of 2.0 has no copies, and would refuse the request.
                depth *= len(list(self._nodes()))
                async for _, page in self._from_disk(name, address, depth, selection, copied=True):
                    reports += page
        except AdminError as error:
            if error.code != "history_off":
                failure = AdminError("no_history", str(error))
        return Reply(name, address, kept, failure), reports

    async def _from_memory(self, name: str, address: str) -> list[Report]:
        body = await self._client.call(address, "GET", f"{PATH}&follow=false")
        return [_report(name, sent) for sent in objects(body.get("events"))]

    async def _ends_of_grants(
        self, name: str, address: str, depth: int, selection: Selection
    ) -> list[Report]:
        """Return the expiries and revocations in the history of grants."""
        query = {"kinds": "expired,revoked", "limit": min(depth, PAGE_MAX)}
        period = {"since_ms": selection.since_ms, "until_ms": selection.until_ms}
        body = await self._client.call(address, "GET", with_query("/v1/history", query | period))
        return [_end_of_grant(name, end) for end in reversed(objects(body.get("events")))]

    async def _from_disk(
        self, name: str, address: str, depth: int, selection: Selection, *, copied: bool = False
    ) -> AsyncGenerator[tuple[dict[str, Any], list[Report]]]:
        """Yield pages of a node's stored events, the newest first, until they have `depth` selected ones.

        With `copied`, these are the events that it has from other nodes, which may have been replaced since.
        """
        before = None
        for _ in range(PAGES_MAX):
            target = with_query(
                "/v1/history/events", {"before": before, "copied": "true" if copied else None}
            )
            body = await self._client.call(address, "GET", target)
            page = [
                _report(str(sent.get("node")) if copied else name, sent)
                for sent in objects(body.get("events"))
            ]
            yield body, page
            depth -= sum(selection.includes(each.time_ms, each.event.kind) for each in page)
            too_old = any(each.time_ms < (selection.since_ms or 0) - CONTEXT_MS for each in page[:1])
            if depth <= 0 or too_old or not (before := body.get("next")):
                return

    async def _stream(self, name: str, address: str) -> AsyncGenerator[Report]:
        first = True
        async with aclosing(self._client.lines(address, PATH)) as lines:
            async for line in lines:
                try:
                    sent = msgspec.json.decode(line, type=dict[str, Any])
                except msgspec.DecodeError:  # Keep-alive lines are blank.
                    sent = {}
                # A gap at the start only counts the events that the node no longer stores.
                if sent.get("kind") != "gap":
                    yield _report(name, sent)
                elif not first:
                    yield _report(name, sent | {"time_ms": time_ns() // MS})
                first = False


class _Duplicates:
    """Decides which report of an event the feed shows. An event can arrive again in three ways."""

    def __init__(self) -> None:
        self._numbers: defaultdict[str, dict[object, None]] = defaultdict(dict)
        """A node sends its events again after a reconnection, and its peers have copies of them.

        Numbers restart with the node, so the key includes the time.
        """
        self._ended_tokens: dict[str | None, None] = {}
        """An expiry or a revocation is in a stream, and also among the stored grants of every node."""
        self._messages: dict[str, tuple[str, float]] = {}
        """Several nodes report the same thing, such as an election. The value is the node and time that were shown."""

    @staticmethod
    def prefer_streamed(found: list[Report]) -> list[Report]:
        """Drop what `_end_of_grant` made of events that a stream has too. The stream's event says more."""
        streamed = {each.event.token for each in found if each.event.number and each.event.token}
        return [each for each in found if each.event.number or each.event.token not in streamed]

    def admit(self, report: Report) -> Report | None:
        """Return None for a report that the feed has or leaves out, and no message if another node has said it."""
        event = report.event
        if not report.message:
            return None
        if event.number and _remember(self._numbers[report.node], (event.number, event.time_ms)):
            return None
        if event.what in ("expired", "revoked"):
            return None if _remember(self._ended_tokens, event.token) else report
        node, shown_ms = self._messages.get(report.message, ("", -SAME_EVENT_MS))
        if abs(event.time_ms - shown_ms) < SAME_EVENT_MS and (node != report.node or event.kind == "leader"):
            return replace(report, message="")
        _remember(self._messages, report.message, (report.node, event.time_ms))
        return report


def _remember(recent: dict[Any, Any], key: object, value: object = None) -> bool:
    """Store a key in a bounded dictionary, and return whether it was there already."""
    known = key in recent
    recent[key] = value
    if len(recent) > REMEMBERED_MAX:
        del recent[next(iter(recent))]
    return known


def _report(node: str, sent: Mapping[str, Any]) -> Report:
    event = with_values(parse(StreamEvent, sent))
    return Report(node, event, sent, describe(event, node))


def _reachability(node: str, error: AdminError | None) -> Report:
    """Return the feed's own report about a stream that has failed or resumed."""
    if error is None:
        message = f"{node} is reachable again"
    elif error.code == "too_many_readers":
        message = f"the events of {node} are missing until another reader closes ({error})"
    else:
        message = f"{node} is unreachable ({error})"
    event = StreamEvent("node", "reachable" if error is None else "unreachable", time_ns() // MS)
    return Report(node, event, {"time_ms": event.time_ms, "kind": event.kind, "what": event.what}, message)


def _end_of_grant(node: str, end: Mapping[str, Any]) -> Report:
    """Give the end of a grant the keys that it has in the stream. This also keeps notes out of support bundles."""
    details = ("owner", "next_token", "who", "why") if end.get("what") == "revoked" else ("held_ms",)
    names = ("time_ms", "what", "key", "token", "name", "token_name", *details)
    return _report(node, {"number": 0, "kind": "lock"} | {name: end.get(name) for name in names})
