"""Run the dashboard without a terminal, press keys and read the screen.

Every step ends with the barrier `Dashboard.drawn`, so a test needs `until` only after it has changed the cluster.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import asynccontextmanager
from typing import Any
from unittest import mock

from textual import events
from textual.keys import _character_to_key
from textual.pilot import Pilot
from textual.screen import Screen

from tests.support.waiting import until_async
from ticketing.tui.live.app import TopApp
from ticketing.tui.reader import Reader
from ticketing.tui.state import DashboardState

_CHARACTERS = {
    "slash": "/",
    "space": " ",
    "question_mark": "?",
    "plus": "+",
    "minus": "-",
    "equals_sign": "=",
    "left_square_bracket": "[",
    "right_square_bracket": "]",
}
WALL_MS = 1_796_051_045_000


class _ObservedReader(Reader):
    reading = False

    async def read(self, query, *, force=False):
        self.reading = True
        try:
            return await super().read(query, force=force)
        finally:
            self.reading = False


class Dashboard:
    """A running dashboard and its keyboard."""

    def __init__(self, app: TopApp, pilot: Pilot[None]) -> None:
        self.app = app
        self._pilot = pilot

    async def drawn(self) -> None:
        """Wait until every message is handled, every requested refresh has arrived, and the screen shows the result."""
        app, quiet_rounds = self.app, 0
        async with asyncio.timeout(60):
            # A widget asks for its layout only once it is idle, so one quiet round proves nothing.
            while quiet_rounds < 2 and not app._exit and not app._exception:
                if app.reader.reading or app._wake.is_set() or app._resize_timer or not app.state.snapshot:
                    quiet_rounds = 0
                    await asyncio.sleep(0.002)
                    continue
                await self._pilot._wait_for_screen()
                if not app._exit:
                    quiet_rounds = 0 if self._has_work() else quiet_rounds + 1
                    app.screen._on_timer_update()

    def _has_work(self) -> bool:
        app, screen = self.app, self.app.screen
        return bool(
            app.reader.reading
            or app._wake.is_set()
            or screen._layout_required
            or screen._scroll_required
            or screen._callbacks
            or any(each.message_queue_size for each in (app, *screen.walk_children(with_self=True)))
        )

    async def until(self, condition: Callable[[], Any], *, refresh: bool = True) -> None:
        """Wait until a condition holds on a drawn screen."""

        async def holds():
            await self.drawn()
            if not (found := condition()) and refresh:
                self.app.action_refresh_now()
            return found

        try:
            await until_async(holds, "the condition holds", within_s=60)
        except AssertionError as error:
            error.add_note("\n".join(self.lines()))
            raise

    async def until_shown(self, text: str) -> None:
        await self.until(lambda: self.shows(text))

    async def press(self, *keys: str) -> None:
        """Press keys one at a time, and wait until each has been processed."""
        for key in keys:
            await self.send(key)

    async def send(self, *keys: str) -> None:
        """Send keys without waiting between them."""
        driver = self.app._driver
        assert driver is not None
        for key in keys:
            name = _character_to_key(key) if len(key) == 1 and not key.isalnum() else key
            event = events.Key(name, key if len(key) == 1 else _CHARACTERS.get(key))
            event.set_sender(self.app)
            driver.send_message(event)
        await self.drawn()

    async def click(self, x: int, y: int) -> None:
        await self._pilot.click(offset=(x, y))
        await self.drawn()

    async def resize(self, width: int, height: int) -> None:
        await self._pilot.resize_terminal(width, height)
        await self.drawn()

    async def write(self, text: str) -> None:
        await self.press(*text)

    def lines(self) -> list[str]:
        strips = self.app.screen._compositor.render_strips()
        return ["".join(segment.text for segment in strip).rstrip() for strip in strips]

    def shows(self, text: str) -> bool:
        return any(text in line for line in self.lines())

    def on(self, screen: type[Screen[Any]]) -> bool:
        return isinstance(self.app.screen, screen)

    def notifications(self) -> list[str]:
        return [note.message for note in self.app._notifications]


@asynccontextmanager
async def run_dashboard(cluster, *, size=(120, 40), frozen=False, status_wait_s=60.0, **settings):
    """Start the dashboard. `frozen` stops its clock. The long waits tolerate a loaded machine."""
    clocks = {"clock_ns": lambda: 5_000_000_000} if frozen else {}
    reader = _ObservedReader(cluster.access(), wall_ms=lambda: WALL_MS, status_wait_s=status_wait_s, **clocks)
    app = TopApp(reader, DashboardState(interval_s=60, **clocks, **settings))
    with mock.patch("ticketing.tui.reader.LIST_TIMEOUT_S", 60):
        async with app.run_test(size=size) as pilot:
            top = Dashboard(app, pilot)
            await top.drawn()
            yield top
            # As in a terminal, stop the message loop first. `run_test` alone removes the screens under a running app.
            app.exit()
            await app._task
