"""The nodes' history of grants, for the dashboard and `ticketing locks history`."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import Any

from ticketing.admin.client import Reply
from ticketing.admin.keys import with_token_name
from ticketing.admin.models import History, HistoryEvent, objects, parse


def merged_history(replies: Iterable[Reply], limit: int) -> dict[str, Any] | None:
    """Combine the nodes' responses into one with the newest `limit` events. Return None if no node responded.

    No single node is enough: a restarted one has forgotten the past, and one that was cut off has missed events.
    """
    bodies = [reply.body for reply in replies if reply.body is not None]
    bodies.sort(key=lambda body: parse(History, body).since_ms or 0)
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
    return bodies[0] | {"events": _without_overlaps(merged.values())[:limit]} if bodies else None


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
    """Return unescaped remarks: the kind of grant, its note, and who revoked it and why."""
    remarks = (
        "reader" if event.shared else event.slot is not None and f"slot {event.slot}",
        event.set_size and f"set of {event.set_size}",
        event.note and f"note: {event.note}",
        event.who and f"by {event.who}",
        event.why and f"reason: {event.why}",
    )
    return [remark for remark in remarks if isinstance(remark, str) and remark]
