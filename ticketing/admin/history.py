"""The nodes' history of grants, for the dashboard and `ticketing locks history`."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import Any

import msgspec

from ticketing.admin.client import AdminClient, Reply
from ticketing.admin.keys import with_token_name
from ticketing.admin.leader import SCAN_S
from ticketing.admin.models import History, HistoryEvent, HistoryGap, objects, parse


async def read_histories(client: AdminClient, target: str) -> list[Reply]:
    """Send a search to every node. Only one that has just proved to be alive gets the time for a long search."""

    async def read(name: str, address: str) -> Reply:
        alive = await client.reply(name, address, "/v1/status")
        return alive if alive.error else await client.reply(name, address, target, timeout_s=SCAN_S)

    return await asyncio.gather(*(read(*node) for node in client.access.nodes))


def merged_history(replies: Iterable[Reply], limit: int) -> dict[str, Any] | None:
    """Combine the nodes' responses into one with the newest `limit` events. Return None if no node responded.

    No single node is enough: a replaced one lacks the past, and one that was down or cut off has missed events.
    """
    bodies = [reply.body for reply in replies if reply.body is not None]
    if not bodies:
        return None
    bodies.sort(key=lambda body: parse(History, body).since_ms or math.inf)
    merged: dict[tuple[object, ...], _Merged] = {}
    for node, body in enumerate(bodies):
        newest_grant = 0
        for raw in reversed(objects(body.get("events"))):
            event = parse(HistoryEvent, raw)
            token = int(event.token) if event.token and event.token.isdecimal() else 0
            newest_grant = max(newest_grant, token)
            known = merged.setdefault((event.what, event.key, token), _Merged(raw, event, token, set()))
            known.after = max(known.after, newest_grant)
            known.nodes.add(node)
            if event.who and not known.event.who:  # Nodes up to 1.1 do not record who released a grant.
                known.raw, known.event = raw, event
    # Nodes up to 1.1 do not report their gaps, so they cannot fill another node's.
    reporting = [parse(History, body) for body in bodies if "gaps" in body]
    return {name: value for name, value in bodies[0].items() if name != "fault"} | {
        "events": _without_overlaps(merged.values())[:limit],
        "gaps": msgspec.to_builtins(_common_gaps(reporting)),
        "stale": all(body.get("stale") for body in bodies),
    }


def _common_gaps(histories: Sequence[History]) -> list[HistoryGap]:
    """Return the periods that no node has recorded in full. The first history must be the one that begins first."""
    common = list(histories[0].gaps) if histories else []
    for history in histories[1:]:
        missing = (HistoryGap(0, history.since_ms or math.inf), *history.gaps)
        overlaps = (
            HistoryGap(
                max(one.from_ms, other.from_ms),
                min(one.to_ms, other.to_ms),
                other.why if other.why == "sampled" else one.why,
            )
            for one in common
            for other in missing
        )
        common = _joined(gap for gap in overlaps if gap.from_ms <= gap.to_ms)
    return common


def _joined(gaps: Iterable[HistoryGap]) -> list[HistoryGap]:
    joined: list[HistoryGap] = []
    for gap in sorted(gaps, key=lambda gap: gap.from_ms):
        if joined and joined[-1].why == gap.why and gap.from_ms <= joined[-1].to_ms:
            joined[-1] = HistoryGap(joined[-1].from_ms, max(joined[-1].to_ms, gap.to_ms), gap.why)
        else:
            joined.append(gap)
    return joined


@dataclass
class _Merged:
    """An event as the longest-running node that knows it reported it."""

    raw: dict[str, Any]
    event: HistoryEvent
    token: int
    nodes: set[int]
    after: int = 0
    """The highest fencing token that is known to have been granted by then."""


def _without_overlaps(merged: Collection[_Merged]) -> list[dict[str, Any]]:
    """Return the events newest first, such that each hold ends before the next that excludes it.

    Fencing tokens give each key's order. The times yield to it, because they can come from different clocks.
    """
    ended = {(one.event.key, one.token) for one in merged if one.event.what != "granted"}
    later_ms: dict[str, float] = {}
    later_grants: dict[str, list[_Merged]] = {}
    events = []
    for one in sorted(merged, key=_position)[::-1]:
        event = one.event
        if event.what == "granted":
            later = later_grants.setdefault(event.key, [])
            if ended and (event.key, one.token) not in ended and any(_outdates(each, one) for each in later):
                continue
            later.append(one)
        time_ms = later_ms[event.key] = min(event.time_ms, later_ms.get(event.key, event.time_ms))
        changes = {"time_ms": time_ms} if time_ms < event.time_ms else {}
        if changes and event.held_ms:
            changes["held_ms"] = max(0, event.held_ms - (event.time_ms - time_ms))
        events.append(one.raw | changes)
    return sorted(events, key=lambda event: event.get("time_ms") or 0, reverse=True)


def _position(one: _Merged) -> tuple[int, bool, float]:
    return one.after, one.event.what != "granted", one.event.time_ms


def _outdates(later: _Merged, running: _Merged) -> bool:
    """Return whether only lagging nodes list a grant as running, and the others have not kept its end."""
    new, old = later.event, running.event
    excludes = not (new.shared and old.shared) and new.slot == old.slot
    return excludes and later.nodes.isdisjoint(running.nodes)


def event_holder(event: HistoryEvent) -> str:
    """Return the holder's unescaped name."""
    return with_token_name(event.name or "an unnamed client", event.token_name)


def event_details(event: HistoryEvent) -> list[str]:
    """Return unescaped remarks: the kind of grant, its note, and who took it away and why."""
    remarks = (
        "reader" if event.shared else event.slot is not None and f"slot {event.slot}",
        event.set_size and f"set of {event.set_size}",
        event.note and f"note: {event.note}",
        event.who and f"by {with_token_name(event.who, event.who_token_name)}",
        event.why and f"reason: {event.why}",
    )
    return [remark for remark in remarks if isinstance(remark, str) and remark]
