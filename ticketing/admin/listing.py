"""List locks from the leader, or from a follower with a mark that says so."""

from __future__ import annotations

from typing import Any, NamedTuple

from ticketing.admin import old_nodes
from ticketing.admin.client import AdminAccess
from ticketing.admin.errors import AdminError
from ticketing.admin.leader import LeaderClient
from ticketing.reports.models import PAGE_MAX, objects

OLD_NODE_LOCKS_MAX = 20_000
"""How many locks a command fetches in order to filter or sort them for a node up to 1.1."""

Objects = list[dict[str, Any]]


class Listing(NamedTuple):
    """Rows of `GET /v1/locks`. They stay unparsed, so that JSON output keeps every key."""

    locks: Objects
    more: bool
    stale: bool
    """No serving leader answered, so the holders may have changed and the queues are unknown."""
    searched: int | None = None
    """Set if an older node's locks were searched only up to this number."""


def fetch_locks(access: AdminAccess, order: str, prefix: str, holder: str, limit: int) -> Listing:
    """Return the first `limit` matching locks (0 for all, in key order), or raise `AdminError`."""
    leader = LeaderClient(access)
    # Only a leader answers in the order `queue`, and the request waits for one.
    leads = leader.locate() or order == "queue"

    def fetch(count: int, **query: object) -> tuple[Listing, dict[str, Any]]:
        rows, pages = fetch_pages(leader, "/v1/locks", "locks", count, prefix=prefix, **query)
        stale = any(page.get("stale", not leads) for page in pages) or any(
            row.get("waiting") is None for row in rows
        )
        return Listing(rows, bool(pages[-1].get("more") or pages[-1].get("next")), stale), pages[-1]

    try:
        listing, page = fetch(limit, order=order, holder=holder)
    except AdminError as error:
        if not (holder and old_nodes.lacks_parameter(error)):
            raise
    else:
        full = len(listing.locks) == limit
        if order == "key" or page.get("more") is not None:
            return listing
        if full or not prefix or order == "queue":
            return listing._replace(more=full)
    listing, _ = fetch(OLD_NODE_LOCKS_MAX, order="key")
    rows = old_nodes.select_locks(listing.locks, order, holder)
    searched = OLD_NODE_LOCKS_MAX if listing.more else None
    return Listing(rows[: limit or None], listing.more or 0 < limit < len(rows), listing.stale, searched)


def fetch_pages(
    leader: LeaderClient, path: str, field: str, limit: int, **query: object
) -> tuple[Objects, Objects]:
    """Return up to `limit` rows (0 for all) and their pages."""
    rows: Objects = []
    pages = []
    page: dict[str, Any] = {"next": ""}
    while page.get("next") is not None and not 0 < limit <= len(rows):
        count = min(PAGE_MAX, limit - len(rows)) if limit else PAGE_MAX
        page = leader.get(path, query | {"after": page["next"], "limit": count})
        rows += objects(page.get(field))
        pages.append(page)
    return rows, pages
