"""The routes that list, show and revoke locks, and report their clients and their history."""

from __future__ import annotations

import asyncio
import secrets
import time
import unicodedata
from collections.abc import Callable
from contextlib import closing, nullcontext
from functools import partial
from typing import TypeVar, cast

from aiohttp import web

from ticketing.admin.models import (
    CLIENTS_MAX,
    HISTORY_AGO_MAX_S,
    HISTORY_KINDS,
    HOT_ORDERS,
    LOCK_ORDERS,
    PAGE_MAX,
)
from ticketing.node.admin.history import TIME_LIMIT_MS, Search
from ticketing.node.admin.queries import Selection
from ticketing.node.admin.scans import Scan
from ticketing.protocol.fields import TOKEN_LIMIT, key_problem
from ticketing.server.admin.commands import (
    CommandBody,
    CommandRunner,
    Result,
    await_callback,
    operator_of,
)
from ticketing.server.admin.messages import (
    ApiError,
    bad_request,
    json_response,
    parse_flag,
    parse_number,
    read_body,
    read_query,
)
from ticketing.server.history.store import HistoryError
from ticketing.server.history.worker import HistoryWorker
from ticketing.server.node_api import NodeApi
from ticketing.units import MS

PAUSE_S = 0.001
"""The node serves clients between two slices of a scan."""
LISTINGS_MAX = 2
"""Concurrent scans are limited, because every release must update the cursor of each one."""
REVOKE_TIMEOUT_S = 10.0
LIMIT_DEFAULT = 100

_OWNER_LIMIT = 1 << 64

T = TypeVar("T")


class RevokeBody(CommandBody):
    """The body of `POST /v1/locks/{key}/revoke`."""

    token: str | int


class LockRoutes:
    """The handlers of `/v1/locks`, `/v1/clients`, `/v1/history` and `/v1/hot`."""

    def __init__(self, node: NodeApi, commands: CommandRunner, history: HistoryWorker) -> None:
        self._stored = history
        self._node = node
        self._commands = commands
        self._listings = asyncio.Semaphore(LISTINGS_MAX)

    def add_to(self, router: web.UrlDispatcher) -> None:
        """Register the routes."""
        router.add_get("/v1/locks", self._list)
        # aiohttp's default pattern excludes braces, which keys may contain.
        router.add_get("/v1/locks/{key:[^/]+}", self._show)
        router.add_post("/v1/locks/{key:[^/]+}/revoke", self._revoke)
        router.add_get("/v1/history", self._history)
        router.add_get("/v1/clients", self._clients)
        router.add_get("/v1/hot", self._hot)

    async def _list(self, request: web.Request) -> web.Response:
        query = read_query(
            request, "prefix", "contains", "holder", "holders", "grouped", "after", "limit", "order"
        )
        limit = _limit(query)
        prefix, after = _utf8("prefix", query["prefix"]), _utf8("after", query["after"])
        order, matches = query["order"], _substring_filter(query["contains"])
        holders, grouped = parse_flag(query, "holders"), parse_flag(query, "grouped")
        if matches is not None and holders:
            matches = self._node.reports.or_holder(matches)
        wanted = Selection(prefix, matches, _holder(query), grouped)
        if order and order != "key":
            if order not in LOCK_ORDERS.values():
                raise bad_request(f"order must be one of {', '.join(LOCK_ORDERS.values())}")
            if after:
                raise bad_request(f"after needs order=key, because order={order} has only one page")
            return json_response(
                await self._finish(self._node.reports.first(order, wanted, limit), long=wanted.filtered)
            )
        return json_response(await self._finish(self._node.reports.keys(wanted, after, limit)))

    async def _clients(self, request: web.Request) -> web.Response:
        query = read_query(request, "holder", "limit")
        scan = self._node.reports.clients(_holder(query), _limit(query, CLIENTS_MAX))
        return json_response(await self._finish(scan))

    async def _finish(self, scan: Scan[T], *, long: bool = True) -> T:
        """Run a scan to its end. Only one that may be `long` waits for its turn."""
        async with self._listings if long else nullcontext():
            with closing(scan):
                while True:
                    try:
                        next(scan)
                    except StopIteration as finished:
                        return cast("T", finished.value)
                    await asyncio.sleep(PAUSE_S)

    async def _show(self, request: web.Request) -> web.Response:
        query = read_query(request, "after", "limit")
        key = _key(request)
        after = None
        if query["after"]:
            queued_ns, _, owner = query["after"].partition(".")
            after = (
                parse_number("after", queued_ns, _OWNER_LIMIT),
                parse_number("after", owner, _OWNER_LIMIT),
            )
        return json_response(self._node.reports.key(key, after, _limit(query)))

    async def _history(self, request: web.Request) -> web.Response:
        query = read_query(
            request, "key", "prefix", "kinds", "limit", "ago_s", "holder", "since_ms", "until_ms"
        )
        key, prefix = _utf8("key", query["key"]), _utf8("prefix", query["prefix"])
        if key and (problem := "give either key or prefix" if prefix else key_problem(key)):
            raise bad_request(problem)
        kinds = query["kinds"].split(",") if query["kinds"] else HISTORY_KINDS
        if not set(kinds) <= set(HISTORY_KINDS):
            raise bad_request(f"kinds must be among {', '.join(HISTORY_KINDS)}")
        ago_s = parse_number("ago_s", query["ago_s"] or 0, HISTORY_AGO_MAX_S + 1)
        if ago_s and not key:
            raise bad_request("ago_s needs a key")
        since_ms = parse_number("since_ms", query["since_ms"] or 0, TIME_LIMIT_MS + 1)
        until_ms = parse_number("until_ms", query["until_ms"] or TIME_LIMIT_MS, TIME_LIMIT_MS + 1)
        if ago_s:
            until_ms = min(until_ms, time.time_ns() // MS - ago_s * 1_000)
        search = Search(key, prefix, _holder(query), kinds, since_ms, until_ms, _limit(query))
        if not self._stored.enabled:
            hint = "set history.enabled = true in node.toml, and restart the node"
            raise ApiError(409, "history_off", "the history is turned off on this node", hint)
        running = await self._finish(self._node.history.running(search), long=not key and "granted" in kinds)
        try:
            stored = await self._stored.search(search)
        except HistoryError as error:
            hint = "try again; if that fails too, check the node's disk"
            raise ApiError(503, "no_history", f"cannot read the history: {error}", hint) from None
        return json_response(self._node.history.events(search, running, stored))

    async def _hot(self, request: web.Request) -> web.Response:
        query = read_query(request, "order", "prefix", "contains", "limit")
        order, prefix = query["order"] or HOT_ORDERS[0], _utf8("prefix", query["prefix"])
        if order not in HOT_ORDERS:
            raise bad_request(f"order must be one of {', '.join(HOT_ORDERS)}")
        return json_response(
            self._node.history.hot(order, prefix, _limit(query), _substring_filter(query["contains"]))
        )

    async def _revoke(self, request: web.Request) -> web.Response:
        body = await read_body(request, RevokeBody)
        key = _key(request)
        token = parse_number("token", body.token, TOKEN_LIMIT)
        if not body.reason.strip():
            raise bad_request("a revocation needs a reason for the audit log")

        revoke = partial(
            self._node.operations.revoke,
            key,
            token,
            command_id=body.id or secrets.token_hex(16),
            who=operator_of(request),
            why=body.reason,
        )

        async def action() -> Result:
            outcome: Result | None = await await_callback(lambda done: revoke(done=done), REVOKE_TIMEOUT_S)
            if outcome is None:
                raise ApiError(
                    503,
                    "indeterminate",
                    "the outcome is unknown, because the leader changed or cannot reach a majority",
                    "repeat the command with the same id on the current leader",
                )
            return outcome

        return await self._commands.run(request, body, action)


def _substring_filter(text: str) -> Callable[[bytes], object] | None:
    """Match keys that contain `text` as given, in NFC or in NFD, so that a search finds keys that look alike."""
    if not text:
        return None
    given = _utf8("contains", text)
    composed, decomposed = (
        unicodedata.normalize("NFC", text).encode(),
        unicodedata.normalize("NFD", text).encode(),
    )
    if given == composed == decomposed:
        return lambda key: given in key
    return lambda key: given in key or composed in key or decomposed in key


def _holder(query: dict[str, str]) -> str:
    return _utf8("holder", query["holder"]).decode()


def _limit(query: dict[str, str], most: int = PAGE_MAX) -> int:
    return parse_number("limit", query["limit"] or LIMIT_DEFAULT, most + 1, minimum=1)


def _key(request: web.Request) -> bytes:
    key = _utf8("the key", request.match_info["key"])
    if problem := key_problem(key):
        raise bad_request(problem)
    return key


def _utf8(name: str, text: str) -> bytes:
    try:
        return text.encode()
    except UnicodeEncodeError:
        raise bad_request(f"{name} must be valid UTF-8") from None
