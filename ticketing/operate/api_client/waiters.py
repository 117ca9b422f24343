"""Find waiters without their keys, and describe queues in the same words for the commands and the dashboard."""

from collections.abc import Sequence
from typing import Any

from ticketing.operate.api_client.client import AdminAccess
from ticketing.operate.api_client.leader import LeaderClient
from ticketing.protocol.reports.models import PermitShare

UNKNOWN_TIMEOUT = "unknown"
"""For a call with over 255 s left. Its requests do not tell the leader when it will give up."""


def fetch_waiters(
    access: AdminAccess, prefix: str, holder: str, limit: int, *, token_name: str = ""
) -> dict[str, Any]:
    """Return the response of `GET /v1/waiters`. Raise `AdminError`."""
    leader = LeaderClient(access)
    leader.locate()
    return leader.get(
        "/v1/waiters", {"prefix": prefix, "holder": holder, "token_name": token_name, "limit": limit}
    )


def shares_text(shares: Sequence[PermitShare]) -> str:
    """Return a semaphore's permits by token name, unescaped. It is empty if no holder's token has a name."""
    if not any(share.token_name for share in shares):
        return ""
    return ", ".join(f"{share.token_name or '(unnamed)'} {share.permits}" for share in shares)
