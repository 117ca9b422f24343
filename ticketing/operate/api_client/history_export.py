"""Read the grants of a period from all nodes as one stream. Memory holds about one page for each node."""

import asyncio
import math
from bisect import bisect_right
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import aclosing
from typing import Any

import msgspec

from ticketing.operate.api_client.client import AdminClient, Reply, with_query
from ticketing.operate.api_client.errors import AdminError
from ticketing.operate.api_client.history import gave_up_pages, joined_gaps, out_of_order, split_kinds
from ticketing.operate.api_client.leader import SCAN_S
from ticketing.operate.api_client.versions import check_node
from ticketing.protocol.reports.models import (
    Coverage,
    Grant,
    GrantPage,
    HistoryEvent,
    HistoryGap,
    Page,
    Use,
    to_int,
)

type Pages[R] = AsyncGenerator[tuple[Page, Sequence[R]]]
"""One node's pages, each with its rows."""


async def export_history(
    client: AdminClient,
    query: Mapping[str, Any],
    write: Callable[[list[Grant]], None],
    write_gave_up: Callable[[list[HistoryEvent]], None],
) -> list[Reply]:
    """Pass the selected grants to `write` as `merge_pages` does, and then the calls that gave up, if requested."""
    of_grants, of_calls = split_kinds(query)

    async def pages(address: str) -> Pages[Grant]:
        async with aclosing(grant_pages(client, address, of_grants)) as found:
            async for page in found:
                yield page, page.grants

    replies = await merge_pages(client, pages, _merged, write)
    if of_calls:
        replies = await export_gave_up(client, replies, of_calls, write_gave_up)
    return replies


async def export_gave_up(
    client: AdminClient,
    replies: list[Reply],
    query: Mapping[str, Any],
    write: Callable[[list[HistoryEvent]], None],
) -> list[Reply]:
    """Pass on the calls that gave up, node by node. Only a leader records them, so no two nodes have the same.

    Return `replies` with the new errors.
    """
    updated = []
    for reply in replies:
        try:
            if reply.body is not None:
                async for page in gave_up_pages(client, reply.address, query):
                    if page.events:
                        write(list(page.events))
        except AdminError as error:
            reply = Reply(reply.name, reply.address, None, error)
        updated.append(reply)
    return updated


async def merge_pages[R: (Grant, Use)](
    client: AdminClient,
    pages: Callable[[str], Pages[R]],
    merged: Callable[[list[Sequence[R]]], list[R]],
    write: Callable[[list[R]], None],
) -> list[Reply]:
    """Pass the rows of each address's `pages` to `write` in the order of their fencing tokens, each once.

    Return each node's `Coverage`, or its error. The other nodes continue when one fails.
    """
    cursors = [_Cursor(name, address, pages(address)) for name, address in client.access.nodes]
    written: float = 0
    try:
        while written < math.inf:
            async with (
                asyncio.TaskGroup() as reads
            ):  # A cancellation must end every read before its pages close.
                for cursor in cursors:
                    if cursor.reached <= written:
                        reads.create_task(cursor.advance())
            written = min(cursor.reached for cursor in cursors)
            if rows := merged([cursor.take(written) for cursor in cursors]):
                write(rows)
    finally:
        for cursor in cursors:
            await cursor.pages.aclose()
    return [cursor.reply for cursor in cursors]


class _Cursor[R: (Grant, Use)]:
    """The position in one node's history."""

    def __init__(self, name: str, address: str, pages: Pages[R]) -> None:
        self.pages: Pages[R] = pages
        self.reply = Reply(name, address, None)
        self.reached: float = 0
        """The node has sent all of its grants up to this fencing token."""
        self._rows: Sequence[R] = ()
        self._gaps: list[HistoryGap] = []
        self._since_ms: float = 0

    async def advance(self) -> None:
        """Read the next page. Call this once the rows up to `reached` are taken."""
        name, address = self.reply.name, self.reply.address
        page: Page
        rows: Sequence[R]
        try:
            page, rows = await anext(self.pages)
        except AdminError as error:
            self.reply, self.reached = Reply(name, address, None, error), math.inf
        else:
            # The node can copy a period after the export has passed it, and can delete old rows meanwhile.
            self._gaps = joined_gaps([*self._gaps, *page.gaps])
            self._since_ms = max(self._since_ms, page.since_ms or 0)
            coverage = Coverage(self._since_ms or None, tuple(self._gaps), page.stale, page.fault)
            self.reply = Reply(name, address, msgspec.to_builtins(coverage))
            self.reached = to_int(page.next) or math.inf
            self._rows = rows

    def take(self, last_token: float) -> Sequence[R]:
        count = bisect_right(self._rows, last_token, key=lambda row: int(row.token))
        taken, self._rows = self._rows[:count], self._rows[count:]
        return taken


def grant_pages(client: AdminClient, address: str, query: Mapping[str, Any]) -> AsyncGenerator[GrantPage]:
    """Yield the pages of one node's export."""
    return pages_of(client, address, "/v1/history/grants", GrantPage, query)


async def pages_of[P: Page](
    client: AdminClient, address: str, path: str, model: type[P], query: Mapping[str, Any]
) -> AsyncGenerator[P]:
    """Yield one node's pages, up to the grant that was its newest at the start. Raises `AdminError`."""

    async def fetch(after: str | None) -> P:
        target = with_query(path, {**query, "after": after})
        return await client.read(address, target, model, timeout_s=SCAN_S)

    await check_node(client, address, by_token_name=bool(query.get("token_name")))
    page = await fetch(None)
    # A slow reader would otherwise follow a running sale for ever.
    newest_at_start = to_int(page.newest_token) or 0
    while page.next and int(page.next) < newest_at_start:
        yield page
        after, page = int(page.next), await fetch(page.next)
        if page.next and int(page.next) <= after:
            raise out_of_order(address)
    yield msgspec.structs.replace(page, next=None)


def _merged(records: list[Sequence[Grant]]) -> list[Grant]:
    """Keep one copy of each grant. A node that crashed or lags may lack its end or its wait."""
    merged: dict[tuple[int, str], Grant] = {}
    for grants in records:
        for grant in grants:
            identity = int(grant.token), grant.key
            if (known := merged.setdefault(identity, grant)) != grant:
                merged[identity] = msgspec.structs.replace(
                    grant if known.outcome is None else known,
                    waited_ms=grant.waited_ms if known.waited_ms is None else known.waited_ms,
                    limit=known.limit or grant.limit,
                )
    return [merged[identity] for identity in sorted(merged)]
