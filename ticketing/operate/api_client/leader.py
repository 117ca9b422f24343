"""Blocking requests to the current leader, retried across elections."""

import asyncio
import contextlib
import secrets
import time
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote

from ticketing.common.advice import cmd
from ticketing.operate.api_client.client import (
    TIMEOUT_S,
    AdminAccess,
    AdminClient,
    Reply,
    diagnose_replies,
    fetch_status,
    reasons_of,
    require_any,
    run_blocking,
    statuses_of,
    with_query,
)
from ticketing.operate.api_client.errors import AdminError
from ticketing.operate.api_client.versions import require_supported
from ticketing.protocol.reports.models import PAGE_MAX, NodeStatus, objects, to_int

WITHIN_S = 10.0
"""An election takes much less than this, so a cluster that has no leader for longer needs an operator."""

RETRY_S = 0.2
"""The pause between two rounds over all nodes."""

COMMAND_S = 15.0
"""A node responds to a command when it commits, or with `indeterminate` after 10 s."""

SCAN_S = 30.0
"""A busy node can take this long to search a million locks, or its history."""

_RETRY_LATER = {"not_leader", "no_leader", "indeterminate"}
_TRY_NEXT_NODE = {*_RETRY_LATER, "unreachable", "not_an_admin_plane", "unauthorized", "tls", "other_cluster"}


class LeaderClient:
    """Sends requests to whichever node leads. Every method returns the JSON object or raises `AdminError`."""

    def __init__(self, access: AdminAccess) -> None:
        self._access = access
        self._last_address = ""
        self._located = False
        self.located_status = NodeStatus()
        """The status of the best node that `locate` has asked."""

    def locate(self) -> bool:
        """Direct the next request to the serving leader, or else to the most advanced member, and say if it leads.

        Call this before a query that a follower would answer instead of redirecting it, or that scans all locks. The
        node is then known to be alive, so it gets `SCAN_S` seconds.
        """
        replies = require_any(run_blocking(self._access, _statuses_until_leader))
        require_supported(replies)
        found = [(reply.address, reply.status) for reply in replies if reply.status is not None]
        self._last_address, status = max(found, key=lambda pair: _rank(pair[1]))
        self._located, self.located_status = True, status
        # admin.toml may lack the leader's address, for example after a replacement.
        leader = status.leader.admin if status.leader_serves and not status.serving else None
        if leader and self._access.trusts(leader) and all(leader != known for _, known in self._access.nodes):
            with contextlib.suppress(AdminError):
                if (own := fetch_status(self._access, leader)).serving:
                    self._last_address, self.located_status = leader, own
                    return True
        return status.serving

    def get(
        self, path: str, query: Mapping[str, object] | None = None, *, within_s: float = WITHIN_S
    ) -> dict[str, Any]:
        """Run a query."""
        return self.request("GET", with_query(path, query or {}), within_s=within_s)

    def pages(self, path: str, field: str, limit: int, query: Mapping[str, object]) -> list[dict[str, Any]]:
        """Follow a query's pages over one connection, until their `field` has had `limit` rows (0 for all)."""

        async def fetch(client: AdminClient) -> list[dict[str, Any]]:
            pages: list[dict[str, Any]] = []
            rows = 0
            after: object = ""
            while after is not None and not 0 < limit <= rows:
                count = min(PAGE_MAX, limit - rows) if limit else PAGE_MAX
                target = with_query(path, {**query, "after": after, "limit": count})
                pages.append(page := await self._request(client, "GET", target, None, WITHIN_S))
                rows, after = rows + len(objects(page.get(field))), page.get("next")
            return pages

        return run_blocking(self._access, fetch)

    def post(self, path: str, body: Mapping[str, object], *, method: str = "POST") -> dict[str, Any]:
        """Run a command. Every retry carries the same id, so the command takes effect at most once."""
        return self.request(method, path, {"id": new_id(), **body}, within_s=3 * COMMAND_S)

    def request(
        self, method: str, path: str, body: object = None, *, within_s: float = WITHIN_S
    ) -> dict[str, Any]:
        """Send a request, looking for a leader for at most `within_s` seconds."""
        return run_blocking(self._access, lambda client: self._request(client, method, path, body, within_s))

    def _candidates(self) -> list[tuple[str, str]]:
        nodes = sorted(self._access.nodes, key=lambda node: node[1] != self._last_address)
        known = not self._last_address or nodes[0][1] == self._last_address
        return nodes if known else [("the leader", self._last_address), *nodes]

    async def _request(
        self, client: AdminClient, method: str, path: str, body: object, within_s: float
    ) -> dict[str, Any]:
        deadline_s = time.monotonic() + within_s
        attempt_s = TIMEOUT_S if method == "GET" else COMMAND_S
        # An attempt with an unknown outcome may have taken effect, whatever later attempts report.
        indeterminate: AdminError | None = None
        while True:
            failures: list[Reply] = []
            electing = False
            for name, address in self._candidates():
                left_s = deadline_s - time.monotonic()
                if failures and left_s <= 0:
                    break
                patient = self._located and address == self._last_address
                timeout_s = SCAN_S if patient else max(min(left_s, attempt_s), 0.05)
                try:
                    self._last_address, response = await client.call_leader(
                        address, method, path, body, timeout_s=timeout_s
                    )
                except AdminError as error:
                    if error.code not in _TRY_NEXT_NODE:
                        raise
                    failures.append(client.access.failure(name, address, error))
                    electing |= error.code in _RETRY_LATER
                    indeterminate = error if error.code == "indeterminate" else indeterminate
                else:
                    return response
            if not electing or time.monotonic() + RETRY_S >= deadline_s:
                break
            await asyncio.sleep(RETRY_S)
        if indeterminate is not None:
            raise indeterminate
        if not electing:
            require_any(failures)
        diagnosis = diagnose_replies(await client.call_all("/v1/status", timeout_s=min(within_s / 2, 1.0)))
        cause = diagnosis.summary if diagnosis.advice else reasons_of(failures)
        raise AdminError("no_leader", "no leader serves: " + cause, diagnosis.advice or "run " + cmd.STATUS)


def _rank(status: NodeStatus) -> tuple[object, ...]:
    return status.seniority, status.serving, to_int(status.raft.applied_index) or 0


async def _statuses_until_leader(client: AdminClient) -> list[Reply]:
    """Do not wait for a dead host once a majority has responded, and the newest term's leader is among it."""
    tasks = [
        asyncio.create_task(client.reply(name, address, "/v1/status"))
        for name, address in client.access.nodes
    ]
    for finished in asyncio.as_completed(tasks):
        await finished
        statuses = statuses_of(task.result() for task in tasks if task.done())
        if 2 * len(statuses) > len(tasks) and max(statuses, key=_rank).serving:
            break
    for task in tasks:
        task.cancel()
    return [
        reply for reply in await asyncio.gather(*tasks, return_exceptions=True) if isinstance(reply, Reply)
    ]


def new_id() -> str:
    """Return a unique command id."""
    return secrets.token_hex(12)


def key_path(key: str) -> str:
    """Return `/v1/locks/{key}` with the key percent-encoded."""
    encoded = quote(key, safe="", errors="surrogateescape")
    # URL normalization would remove a segment of one or two dots.
    return "/v1/locks/" + (encoded.replace(".", "%2E") if encoded in (".", "..") else encoded)
