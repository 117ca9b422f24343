"""Blocking requests to the current leader, retried across elections."""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote

from ticketing.admin.client import (
    TIMEOUT_S,
    AdminAccess,
    AdminClient,
    Reply,
    diagnose_replies,
    require_any,
    run_blocking,
    with_query,
)
from ticketing.admin.errors import AdminError

WITHIN_S = 10.0
"""An election takes much less than this, so a cluster that has no leader for longer needs an operator."""

RETRY_S = 0.2
"""The pause between two rounds over all nodes."""

COMMAND_S = 15.0
"""A node responds to a command when it commits, or with `indeterminate` after 10 s."""

_RETRY_LATER = {"not_leader", "no_leader", "indeterminate"}
_TRY_NEXT_NODE = {*_RETRY_LATER, "unreachable", "not_an_admin_plane", "unauthorized", "tls"}


class LeaderClient:
    """Sends requests to whichever node leads. Every method returns the JSON object or raises `AdminError`."""

    def __init__(self, access: AdminAccess) -> None:
        self._access = access
        self._last_address = ""

    def get(
        self, path: str, query: Mapping[str, object] | None = None, *, within_s: float = WITHIN_S
    ) -> dict[str, Any]:
        """Run a query."""
        return self.request("GET", with_query(path, query or {}), within_s=within_s)

    def post(self, path: str, body: Mapping[str, object], *, method: str = "POST") -> dict[str, Any]:
        """Run a command. Every retry carries the same id, so the command takes effect at most once."""
        return self.request(method, path, {"id": new_id(), **body}, within_s=3 * COMMAND_S)

    def request(
        self, method: str, path: str, body: object = None, *, within_s: float = WITHIN_S
    ) -> dict[str, Any]:
        """Send a request, looking for a leader for at most `within_s` seconds."""
        return run_blocking(self._access, lambda client: self._request(client, method, path, body, within_s))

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
            for name, address in sorted(self._access.nodes, key=lambda node: node[1] != self._last_address):
                left_s = deadline_s - time.monotonic()
                if failures and left_s <= 0:
                    break
                try:
                    self._last_address, response = await client.call_leader(
                        address, method, path, body, timeout_s=max(min(left_s, attempt_s), 0.05)
                    )
                except AdminError as error:
                    if error.code not in _TRY_NEXT_NODE:
                        raise
                    failures.append(Reply(name, address, None, error))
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
        reasons = "; ".join(f"{reply.name} {reply.error}" for reply in failures)
        cause = diagnosis.summary if diagnosis.advice else reasons
        raise AdminError(
            "no_leader", f"no leader serves: {cause}", diagnosis.advice or "run `ticketing status`"
        )


def new_id() -> str:
    """Return a unique command id."""
    return secrets.token_hex(12)


def key_path(key: str) -> str:
    """Return `/v1/locks/{key}` with the key percent-encoded."""
    encoded = quote(key, safe="", errors="surrogateescape")
    # URL normalization would remove a segment of one or two dots.
    return "/v1/locks/" + (encoded.replace(".", "%2E") if encoded in (".", "..") else encoded)
