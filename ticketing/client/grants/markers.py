"""The markers of `once` that this process has taken. They have no ticket, so nothing waits for them.

Invariant: a marker is never released before the end of its hold.

A marker may simply expire, but operators read expiries as a sign of failing holders. So its lease is a little longer
than the hold, and a broker that is still open releases it on time. It is never extended, because an extension restarts
the whole lease, and could then swallow the next run.
"""

from __future__ import annotations

import asyncio
from contextvars import Context

from ticketing.client.grants.lease import LeaseState
from ticketing.client.net.dispatcher import Dispatcher
from ticketing.client.net.requests import UNANSWERED, UNCONFIRMED, Retryable
from ticketing.client.net.retries import RETRY_NS
from ticketing.client.system.futures import post
from ticketing.protocol.fields import escaped
from ticketing.protocol.frames import RELEASE
from ticketing.units import SECOND

MARKERS_MAX = 10_000
"""Further markers are left to expire."""


class Markers:
    """Ends markers through the background thread's dispatcher."""

    def __init__(self, dispatcher: Dispatcher) -> None:
        self._dispatcher = dispatcher
        self._tasks: set[asyncio.Task[None]] = set()
        self._releases: set[Retryable] = set()

    def keep(self, marker: LeaseState, end_ns: int) -> None:
        """Release the marker at `end_ns`. Any thread may call this."""
        post(self._dispatcher.loop, self._start, marker, end_ns)

    def withdraw_releases(self) -> None:
        """On the background loop: stop repeating the unanswered releases, so that a close or an exit does not wait."""
        for request in list(self._releases):
            self._dispatcher.retries.finish(request, UNANSWERED)

    def _start(self, marker: LeaseState, end_ns: int) -> None:
        if len(self._tasks) < MARKERS_MAX and not self._dispatcher.retries.stopped:
            # The caller's context could keep its broker alive.
            task = self._dispatcher.loop.create_task(self._end(marker, end_ns), context=Context())
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _end(self, marker: LeaseState, end_ns: int) -> None:
        dispatcher = self._dispatcher
        while (now := dispatcher.clock()) < end_ns:  # noqa: ASYNC110 - the loop has another clock
            await asyncio.sleep((end_ns - now) / SECOND)
        release = Retryable(RELEASE, marker.token, marker.key, marker.domain, now + RETRY_NS)
        if dispatcher.closing or not dispatcher.retries.add(release):
            return
        self._releases.add(release)
        if await release.wait(dispatcher.loop) in UNCONFIRMED:
            dispatcher.settings.logger.debug("left the marker '%s' to expire", escaped(marker.key))
        self._releases.discard(release)
