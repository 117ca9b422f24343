"""The nodes' history of grants, for the dashboard and `ticketing locks history`."""

import asyncio
import math
from collections.abc import AsyncGenerator, Collection, Iterable, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field
from typing import Any

import msgspec

from ticketing.operate.api_client.client import AdminClient, Reply, with_query
from ticketing.operate.api_client.errors import AdminError
from ticketing.operate.api_client.keys import with_token_name
from ticketing.operate.api_client.leader import SCAN_S
from ticketing.operate.api_client.versions import check_node
from ticketing.protocol.fields import TOKEN_LIMIT
from ticketing.protocol.reports import timeline
from ticketing.protocol.reports.models import (
    GAVE_UP_KINDS,
    NOT_RECORDED,
    NOT_SEARCHED,
    PAGE_MAX,
    SAMPLED,
    STOPPED,
    Coverage,
    GaveUpPage,
    HistoryEvent,
    HistoryGap,
    objects,
    parse,
    to_int,
)
from ticketing.protocol.reports.slots import mask_of, name_slots

SAME_GAP_MS = 1_000
"""The nodes' times for one outage differ slightly. The pieces that this leaves count as one gap."""


async def read_histories(client: AdminClient, query: Mapping[str, Any]) -> list[Reply]:
    """Send a search to every node. Only one that has just proved to be alive gets the time for a long search."""

    async def search(address: str) -> dict[str, Any]:
        await check_node(client, address, by_token_name=bool(query.get("token_name")))
        return await search_node(client, address, query, SCAN_S)

    async def read(name: str, address: str) -> Reply:
        try:
            return Reply(name, address, await search(address))
        except AdminError as error:
            return Reply(name, address, None, error)

    return await asyncio.gather(*(read(*node) for node in client.access.nodes))


async def search_node(
    client: AdminClient, address: str, query: Mapping[str, Any], timeout_s: float
) -> dict[str, Any]:
    """Return one node's response to a search, whose `kinds` may include `GAVE_UP_KINDS`. Raises `AdminError`."""
    of_grants, of_calls = split_kinds(query)
    body = await client.call(address, "GET", with_query("/v1/history", of_grants), timeout_s=timeout_s)
    if of_calls:
        events: list[HistoryEvent] = []
        async with aclosing(
            gave_up_pages(client, address, of_calls | {"reverse": "true"}, timeout_s)
        ) as pages:
            async for page in pages:
                events += page.events
                if len(events) >= query["limit"]:
                    break
        body["gave_up"] = msgspec.to_builtins(events)
    return body


def split_kinds(query: Mapping[str, Any]) -> tuple[dict[str, Any], dict[str, Any] | None]:
    """Return the query for the grants, and the one for the calls that gave up, or None if it selects none."""
    kinds = (query.get("kinds") or "").split(",")
    of_calls = ",".join(kind for kind in kinds if kind in GAVE_UP_KINDS)
    of_grants = {**query, "kinds": ",".join(kind for kind in kinds if kind not in GAVE_UP_KINDS)}
    if of_calls and not of_grants["kinds"]:
        # No grant has this fencing token, so a node answers with its coverage alone.
        of_grants |= {"kinds": "revoked", "token": TOKEN_LIMIT - 1}
    return of_grants, {**query, "kinds": of_calls} if of_calls and not query.get("token") else None


async def gave_up_pages(
    client: AdminClient, address: str, query: Mapping[str, Any], timeout_s: float = SCAN_S
) -> AsyncGenerator[GaveUpPage]:
    """Yield one node's pages of calls that gave up. Raises `AdminError`."""
    after, direction = None, -1 if query.get("reverse") else 1
    while True:
        target = with_query("/v1/history/gave-up", {"limit": PAGE_MAX, **query, "after": after})
        page = parse(GaveUpPage, await client.call(address, "GET", target, timeout_s=timeout_s))
        yield page
        if (position := to_int(page.next)) is None:
            return
        if after is not None and (position - after) * direction <= 0:
            raise out_of_order(address)
        after = position


def out_of_order(address: str) -> AdminError:
    """Return the error for pages that do not advance."""
    return AdminError("no_history", "its pages are out of order", "check the node's disk", address=address)


def merged_history(replies: Iterable[Reply], limit: int) -> dict[str, Any] | None:
    """Combine the nodes' responses into one with the newest `limit` events. Return None if no node responded.

    No single node is enough: a new one may not have copied the past yet, and one that is cut off misses events.
    """
    bodies = [reply.body for reply in replies if reply.body is not None]
    if not bodies:
        return None
    bodies.sort(key=lambda body: parse(Coverage, body).since_ms or math.inf)
    merged: dict[tuple[object, ...], _Merged] = {}
    for node, body in enumerate(bodies):
        newest_grant = 0
        for raw in reversed(objects(body.get("events"))):
            event = parse(HistoryEvent, raw)
            token = to_int(event.token) or 0
            newest_grant = max(newest_grant, token)
            known = merged.setdefault(event.identity, _Merged(raw, event, set()))
            known.newest_token = max(known.newest_token, newest_grant)
            known.nodes.add(node)
            if event.outcome and not known.event.outcome:  # A node that lags lacks the end.
                known.raw, known.event = raw, event
            known.waits |= {name: raw[name] for name in ("waited_ms", "limit") if raw.get(name) is not None}
    gave_up = [raw for body in bodies for raw in objects(body.get("gave_up"))]
    events = sorted(_newest_first(merged) + gave_up, key=lambda raw: -parse(HistoryEvent, raw).time_ms)
    reporting = [parse(Coverage, body) for body in bodies]
    return {name: value for name, value in bodies[0].items() if name not in ("fault", "gave_up")} | {
        "events": events[:limit],
        "gaps": msgspec.to_builtins(_common_gaps(reporting)),
        "stale": all(body.get("stale") for body in bodies),
    }


def _common_gaps(histories: Sequence[Coverage]) -> list[HistoryGap]:
    """Return the periods that no node has recorded in full. The first history must be the one that begins first."""
    common = list(histories[0].gaps) if histories else []
    for history in histories[1:]:
        missing = list(history.gaps)
        # A node that is still copying begins with its source, and has a gap from that very moment.
        if not history.since_ms or history.since_ms != histories[0].since_ms:
            missing.append(HistoryGap(0, history.since_ms or math.inf, NOT_RECORDED))
        overlaps = (
            HistoryGap(
                max(one.from_ms, other.from_ms),
                min(one.to_ms, other.to_ms),
                _cause(one.why, other.why),
            )
            for one in common
            for other in missing
        )
        common = joined_gaps(gap for gap in overlaps if gap.from_ms <= gap.to_ms)
    return joined_gaps(common, SAME_GAP_MS)


def _cause(*causes: str) -> str:
    """Return the cause of a gap that two nodes share. Only if both were stopped has neither lost a grant."""
    if set(causes) == {STOPPED}:
        return STOPPED
    return next((each for each in (NOT_SEARCHED, SAMPLED) if each in causes), NOT_RECORDED)


def joined_gaps(gaps: Iterable[HistoryGap], within_ms: int = 0) -> list[HistoryGap]:
    """Join the gaps that have the same cause and lie at most `within_ms` apart, in the order of their starts."""
    joined: list[HistoryGap] = []
    for gap in sorted(gaps, key=lambda gap: (gap.why, gap.from_ms)):
        if joined and joined[-1].why == gap.why and gap.from_ms <= joined[-1].to_ms + within_ms:
            joined[-1] = HistoryGap(joined[-1].from_ms, max(joined[-1].to_ms, gap.to_ms), gap.why)
        else:
            joined.append(gap)
    return sorted(joined, key=lambda gap: gap.from_ms)


@dataclass
class _Merged:
    """An event as the longest-running node that knows it reported it."""

    raw: dict[str, Any]
    event: HistoryEvent
    nodes: set[int]
    newest_token: int = 0
    """The highest fencing token that is known to have been granted by then."""
    waits: dict[str, Any] = field(default_factory=dict)
    """The fields that a node may lack, as when it got the grant from a snapshot."""


def _newest_first(merged: Mapping[tuple[object, ...], _Merged]) -> list[dict[str, Any]]:
    """Order and date the events. They keep the fields that only newer nodes know."""
    outdated = _outdated_grants(merged.values())
    events = timeline.interleaved(
        timeline.Occurrence(one.event, one.newest_token)
        for one in merged.values()
        if one.event not in outdated
    )
    return [
        merged[event.identity].raw
        | merged[event.identity].waits
        | {"time_ms": event.time_ms}
        | ({} if event.held_ms is None else {"held_ms": event.held_ms})
        for event in events
    ]


def _outdated_grants(merged: Collection[_Merged]) -> set[HistoryEvent]:
    """Return the grants that would wrongly look as if they were still held."""
    ended = {one.event.token for one in merged if one.event.what != "granted"}
    grants: dict[str, list[_Merged]] = {}
    for one in merged:
        if one.event.what == "granted":
            grants.setdefault(one.event.key, []).append(one)
    return {
        one.event
        for same_key in grants.values()
        for one in same_key
        if ended and one.event.token not in ended and any(_outdates(each, one) for each in same_key)
    }


def _outdates(later: _Merged, running: _Merged) -> bool:
    """Return whether only lagging nodes list a grant as running, and the others have not kept its end."""
    new, old = later.event, running.event
    excludes = not (new.shared and old.shared) and _share_a_slot(new, old)
    return excludes and later.newest_token > running.newest_token and later.nodes.isdisjoint(running.nodes)


def _share_a_slot(one: HistoryEvent, other: HistoryEvent) -> bool:
    """Two grants without slots also share one."""
    if one.slot_ranges is None and other.slot_ranges is None:
        return one.slot == other.slot
    first, second = (mask_of(each.slot_ranges or str(each.slot)) for each in (one, other))
    return bool(first & second)


def event_holder(event: HistoryEvent) -> str:
    """Return the holder's unescaped name."""
    unnamed = f"{event.calls:,} calls" if (event.calls or 0) > 1 else "an unnamed client"
    return with_token_name(event.name or unnamed, event.token_name)


def _permits(event: HistoryEvent) -> str:
    if event.slot is not None:
        return name_slots(event.slot, event.weight, event.slot_ranges)
    return f"weight {event.weight}" if event.weight > 1 else ""  # A call that gave up has no slots.


def event_details(event: HistoryEvent) -> list[str]:
    """Return unescaped remarks: the kind of grant, its note, and who took it away and why."""
    remarks = (
        "reader" if event.shared else _permits(event),
        event.set_size and f"set of {event.set_size}",
        event.note and f"note: {event.note}",
        event.who and f"by {with_token_name(event.who, event.who_token_name)}",
        event.why and f"reason: {event.why}",
    )
    return [remark for remark in remarks if isinstance(remark, str) and remark]
