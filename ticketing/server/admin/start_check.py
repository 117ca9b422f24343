"""`POST /v1/start-check`: whether this node could start again. It is a POST so that a reader cannot start processes."""

from __future__ import annotations

import asyncio
import subprocess
from collections.abc import Sequence

import msgspec
from aiohttp import web

from ticketing.reports.models import StartCheck
from ticketing.server.admin.commands import CommandBody
from ticketing.server.admin.messages import json_response, read_body

TIMEOUT_S = 15.0


class StartCheckRoute:
    """Runs one check at a time. Requests that arrive meanwhile share its result."""

    def __init__(self, command: Sequence[str]) -> None:
        self._command = command
        self._running: asyncio.Future[StartCheck] | None = None

    def add_to(self, router: web.UrlDispatcher) -> None:
        """Register the route."""
        router.add_post("/v1/start-check", self._check)

    async def _check(self, request: web.Request) -> web.Response:
        await read_body(request, CommandBody)
        if self._running is None or self._running.done():
            # uvloop's own subprocesses fork, which would stall a large node. `subprocess` uses vfork.
            self._running = asyncio.get_running_loop().run_in_executor(None, self._run)
        return json_response(msgspec.to_builtins(await asyncio.shield(self._running)))

    def _run(self) -> StartCheck:
        """No output proves nothing: a rollback installs a version without the check, and an upgrade may move it."""
        if not self._command:
            return StartCheck()
        try:
            done = subprocess.run(  # noqa: S603 - no part of it comes from the request
                self._command, stdin=subprocess.DEVNULL, capture_output=True, timeout=TIMEOUT_S, check=False
            )
            return msgspec.json.decode(done.stdout, type=StartCheck)
        except (OSError, subprocess.TimeoutExpired, msgspec.DecodeError):
            return StartCheck()
