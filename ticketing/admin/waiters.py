"""Find waiters without their keys, and describe queues in the same words for the commands and the dashboard."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from ticketing.admin.client import AdminAccess
from ticketing.admin.errors import AdminError
from ticketing.admin.leader import LeaderClient
from ticketing.reports.models import PermitShare

UNKNOWN_TIMEOUT = "unknown"
"""For a call with over 255 s left. Its requests do not tell the leader when it will give up."""
OLDER_LEADER = "the leader runs 1.10, which cannot search for waiters; finish the upgrade, or show the key"


def fetch_waiters(access: AdminAccess, prefix: str, holder: str, limit: int) -> dict[str, Any] | None:
    """Return the response of `GET /v1/waiters`, or None if the leader lacks that route. Raise `AdminError`."""
    leader = LeaderClient(access)
    leader.locate()
    try:
        return leader.get("/v1/waiters", {"prefix": prefix, "holder": holder, "limit": limit})
    except AdminError as error:
        if error.code != "not_found":
            raise
        return None


def shares_text(shares: Sequence[PermitShare]) -> str:
    """Return a semaphore's permits by token name, unescaped. It is empty if no holder's token has a name."""
    if not any(share.token_name for share in shares):
        return ""
    return ", ".join(f"{share.token_name or '(unnamed)'} {share.permits}" for share in shares)
