"""The nodes' history of grants, for the dashboard and `ticketing locks history`."""

from __future__ import annotations

from collections.abc import Iterable

from ticketing.admin.client import Reply
from ticketing.admin.keys import with_token_name
from ticketing.admin.models import History, HistoryEvent, parse


def longest_history(replies: Iterable[Reply]) -> Reply | None:
    """Return the reply of the node that has recorded for longest. A node forgets its history when it restarts."""
    answered = (reply for reply in replies if reply.body is not None)
    return min(answered, key=lambda reply: parse(History, reply.body).since_ms or 0, default=None)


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
