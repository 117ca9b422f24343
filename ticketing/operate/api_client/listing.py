"""List locks from the leader, or from a follower with a mark that says so."""

from typing import Any, NamedTuple

from ticketing.operate.api_client.client import AdminAccess
from ticketing.operate.api_client.leader import LeaderClient
from ticketing.operate.api_client.versions import has_token_filters, require_token_filters
from ticketing.protocol.reports.models import ControlSummary, objects

Objects = list[dict[str, Any]]


class Listing(NamedTuple):
    """Rows of `GET /v1/locks`. They stay unparsed, so that JSON output keeps every key."""

    locks: Objects
    more: bool
    stale: bool
    """No serving leader answered, so the holders may have changed and the queues are unknown."""
    controls: ControlSummary = ControlSummary()
    names_only: bool = False
    """The caller asked for `notes`, but the node is too old to search them."""


def fetch_locks(
    access: AdminAccess,
    order: str,
    prefix: str,
    holder: str,
    limit: int,
    *,
    token_name: str = "",
    notes: bool = False,
) -> Listing:
    """Return the first `limit` matching locks (0 for all, in key order), or raise `AdminError`.

    With `notes`, `holder` also matches a note or a token name. A node that cannot filter by `token_name` is an error.
    """
    leader = LeaderClient(access)
    # Only a leader answers in the order `queue`, and the request waits for one.
    leads = leader.locate() or order == "queue"
    query = {"prefix": prefix, "order": order, "holder": holder, "token_name": token_name}
    if token_name:
        require_token_filters(leader.located_status)
    if holder and notes and has_token_filters(leader.located_status):
        query["notes"] = "true"
    rows, pages = fetch_pages(leader, "/v1/locks", "locks", limit, **query)
    stale = any(page.get("stale", not leads) for page in pages) or any(
        row.get("waiting") is None for row in rows
    )
    names_only = bool(holder) and notes and "notes" not in query
    more = bool(pages[-1].get("more") or pages[-1].get("next"))
    return Listing(rows, more, stale, leader.located_status.controls, names_only)


def fetch_pages(
    leader: LeaderClient, path: str, field: str, limit: int, **query: object
) -> tuple[Objects, Objects]:
    """Return up to `limit` rows (0 for all) and their pages."""
    pages = leader.pages(path, field, limit, query)
    return [row for page in pages for row in objects(page.get(field))], pages
