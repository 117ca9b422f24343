"""The nodes' history of grants, for the dashboard and `ticketing locks history`."""

from __future__ import annotations

import heapq
from collections.abc import Iterable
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
    events: list[dict[str, Any]] = []
    for body in bodies:
        known = set(map(_identity, events))
        missing = [event for event in objects(body.get("events")) if _identity(event) not in known]
        # Merging keeps each node's order, which is more exact than the times.
        events = list(heapq.merge(events, missing, key=lambda event: event.get("time_ms") or 0, reverse=True))
    return bodies[0] | {"events": events[:limit]} if bodies else None


def _identity(event: dict[str, Any]) -> tuple[object, ...]:
    return event.get("what"), event.get("key"), event.get("token")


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
