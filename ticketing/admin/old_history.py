"""Search by note or fencing token, and export, on nodes of version 1.2.

Those nodes only list the newest events before a given time, so the command pages backwards and does the rest itself.
"""

from __future__ import annotations

import time
from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing, closing
from typing import Any

import msgspec

from ticketing.admin.client import AdminClient, with_query
from ticketing.admin.leader import SCAN_S
from ticketing.reports.models import (
    PAGE_MAX,
    Grant,
    GrantPage,
    History,
    HistoryEvent,
    HistoryGap,
    mentions,
    parse,
    to_int,
)

NOT_SEARCHED = "not_searched"
"""The cause of a gap that the node may have recorded, but that the command did not read."""

_END_OF_TIME_MS = 1 << 53


async def search(client: AdminClient, address: str, query: Mapping[str, Any]) -> dict[str, Any]:
    """Return the body that a newer node would send. What takes longer than `SCAN_S` seconds becomes a gap."""
    deadline_s, page = time.monotonic() + SCAN_S, History()
    found: dict[tuple[object, ...], HistoryEvent] = {}
    unread: tuple[HistoryGap, ...] = ()
    async with aclosing(_pages(client, address, query)) as pages:
        async for page in pages:
            found |= {event.identity: event for event in page.events if _matches(event, query)}
            if len(found) >= query["limit"]:
                break
            if len(page.events) == PAGE_MAX and time.monotonic() > deadline_s:
                unread = (HistoryGap(page.since_ms or 0, page.events[-1].time_ms, NOT_SEARCHED),)
                break
    events = [msgspec.to_builtins(event) for event in found.values()]
    return {**msgspec.to_builtins(page), "events": events, "gaps": msgspec.to_builtins([*unread, *page.gaps])}


async def grant_pages(
    client: AdminClient, address: str, query: Mapping[str, Any]
) -> AsyncGenerator[GrantPage, None]:
    """Yield the pages that a newer node would send. A temporary file reverses the order, which keeps memory bounded."""
    import sqlite3

    until_ms, page = query.get("until_ms") or _END_OF_TIME_MS, History()
    if "granted" in (query.get("kinds") or "granted"):
        query = {**query, "kinds": None, "until_ms": None}  # A grant of the period may have ended after it.
    with closing(sqlite3.connect("")) as spool:
        spool.execute("CREATE TABLE grants (token INTEGER, key TEXT, json BLOB, PRIMARY KEY (token, key))")
        async for page in _pages(client, address, query):
            grants = (_grant_of(event) for event in page.events if _matches(event, query))
            rows = [
                (each.token, each.key, msgspec.json.encode(each))
                for each in grants
                if each.granted_ms <= until_ms
            ]
            # An end arrives before its start, and describes the whole grant.
            spool.executemany("INSERT OR IGNORE INTO grants VALUES (?, ?, ?)", rows)
        gaps = tuple(gap for gap in page.gaps if gap.from_ms <= until_ms)
        last = GrantPage(since_ms=page.since_ms, gaps=gaps, stale=page.stale, fault=page.fault)
        ordered = spool.execute("SELECT json FROM grants ORDER BY token, key")
        while chunk := tuple(msgspec.json.decode(row, type=Grant) for (row,) in ordered.fetchmany(PAGE_MAX)):
            # The last fencing token may have more keys in the next chunk.
            yield msgspec.structs.replace(last, grants=chunk, next=str(int(chunk[-1].token) - 1))
        yield last


async def _pages(
    client: AdminClient, address: str, query: Mapping[str, Any]
) -> AsyncGenerator[History, None]:
    """Yield pages that overlap by a millisecond, newest first. Each has all gaps that were found so far."""
    until_ms = _END_OF_TIME_MS if query.get("until_ms") is None else query["until_ms"]
    gaps: dict[HistoryGap, None] = {}
    while True:
        supported = {**query, "note": None, "token": None, "until_ms": until_ms, "limit": PAGE_MAX}
        page = parse(
            History, await client.call(address, "GET", with_query("/v1/history", supported), timeout_s=SCAN_S)
        )
        gaps |= dict.fromkeys(page.gaps)
        yield msgspec.structs.replace(page, gaps=tuple(gaps))
        if len(page.events) < PAGE_MAX:
            return
        if page.events[-1].time_ms >= until_ms:  # One millisecond has more events than a page.
            gaps[HistoryGap(until_ms, until_ms, NOT_SEARCHED)] = None
        until_ms = min(until_ms - 1, int(page.events[-1].time_ms))


def _matches(event: HistoryEvent, query: Mapping[str, Any]) -> bool:
    return query.get("token") in (None, to_int(event.token)) and mentions(event.note, query.get("note") or "")


def _grant_of(event: HistoryEvent) -> Grant:
    fields = msgspec.structs.asdict(event) | {"granted_ms": event.time_ms - (event.held_ms or 0)}
    if event.what != "granted":
        fields |= {"ended_ms": event.time_ms, "outcome": event.what}
    return parse(Grant, fields)
