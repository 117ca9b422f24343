"""List locks from the leader, or from a follower with a mark that says so."""

from typing import Any, NamedTuple

from ticketing.operate.api_client.client import AdminAccess
from ticketing.operate.api_client.leader import LeaderClient
from ticketing.protocol.reports.models import ControlSummary, objects

Objects = list[dict[str, Any]]


class Listing(NamedTuple):
    """Rows of `GET /v1/locks`. They stay unparsed, so that JSON output keeps every key."""

    locks: Objects
    more: bool
    stale: bool
    """No serving leader answered, so the holders may have changed and the queues are unknown."""
    controls: ControlSummary = ControlSummary()


def fetch_locks(access: AdminAccess, order: str, prefix: str, holder: str, limit: int) -> Listing:
    """Return the first `limit` matching locks (0 for all, in key order), or raise `AdminError`."""
    leader = LeaderClient(access)
    # Only a leader answers in the order `queue`, and the request waits for one.
    leads = leader.locate() or order == "queue"
    rows, pages = fetch_pages(leader, "/v1/locks", "locks", limit, prefix=prefix, order=order, holder=holder)
    stale = any(page.get("stale", not leads) for page in pages) or any(
        row.get("waiting") is None for row in rows
    )
    return Listing(
        rows, bool(pages[-1].get("more") or pages[-1].get("next")), stale, leader.located_status.controls
    )


def fetch_pages(
    leader: LeaderClient, path: str, field: str, limit: int, **query: object
) -> tuple[Objects, Objects]:
    """Return up to `limit` rows (0 for all) and their pages."""
    pages = leader.pages(path, field, limit, query)
    return [row for page in pages for row in objects(page.get(field))], pages
