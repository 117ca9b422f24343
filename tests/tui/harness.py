"""Run the dashboard without a terminal, press keys and read the screen.

Every step ends with the barrier `Dashboard.drawn`, so a test needs `until` only after it has changed the cluster.
"""

import asyncio
import unicodedata
from collections.abc import Callable
from contextlib import asynccontextmanager, suppress
from typing import Any
from unittest import mock

from textual import events
from textual.errors import NoWidget
from textual.keys import KEY_NAME_REPLACEMENTS
from textual.pilot import Pilot
from textual.screen import Screen
from textual.strip import Strip

from tests.support.waiting import soon, until_async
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
            while quiet_rounds < 2 and app.return_code is None:
                if self._is_refreshing():
                    quiet_rounds = 0
                    await asyncio.sleep(0.002)
                    continue
                screen, painted = app.screen, asyncio.Event()
                screen.call_after_refresh(painted.set)
                while not painted.is_set() and app.return_code is None and app.screen is screen:
                    await self._pilot.pause(0)
                queued = any(each.message_queue_size for each in (app, *screen.walk_children(with_self=True)))
                quiet = painted.is_set() and not queued and not self._is_refreshing()
                quiet_rounds = quiet_rounds + 1 if quiet else 0

    def _is_refreshing(self) -> bool:
        return self.app.reader.reading or self.app._wake.is_set() or not self.app.state.snapshot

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
        for key in keys:
            name = key
            if len(key) == 1 and not key.isalnum():
                name = unicodedata.name(key).lower().replace("-", "_").replace(" ", "_")
                name = KEY_NAME_REPLACEMENTS.get(name, name)
            event = events.Key(name, key if len(key) == 1 else _CHARACTERS.get(key))
            event.set_sender(self.app)
            self.app.post_message(event)
        await self.drawn()

    async def click(self, x: int, y: int) -> None:
        await self._pilot.click(offset=(x, y))
        await self.drawn()

    async def resize(self, width: int, height: int) -> None:
        await self._pilot.resize_terminal(width, height)
        await self.until(lambda: self.app.screen.region.size == (width, height), refresh=False)

    async def write(self, text: str) -> None:
        await self.press(*text)

    def strips(self) -> list[Strip]:
        """Paint the visible widgets from back to front."""
        screen, placed = self.app.screen, []
        for widget in screen.walk_children(with_self=True):
            for part in (widget, widget.vertical_scrollbar) if widget.show_vertical_scrollbar else (widget,):
                with suppress(NoWidget):
                    placed.append((screen.find_widget(part), part))
        rows = [Strip.blank(screen.region.width)] * screen.region.height
        for geometry, widget in sorted(placed, key=lambda pair: pair[0].order):
            if widget.visible and (area := geometry.visible_region):
                for y, strip in enumerate(widget.render_lines(area - geometry.region.offset), area.y):
                    rows[y] = Strip.join([rows[y].crop(0, area.x), strip, rows[y].crop(area.right)])
        return rows

    def lines(self) -> list[str]:
        return [strip.text.rstrip() for strip in self.strips()]

    def shows(self, text: str) -> bool:
        return any(text in line for line in self.lines())

    def on(self, screen: type[Screen[Any]]) -> bool:
        return isinstance(self.app.screen, screen)

    def notifications(self) -> list[str]:
        return [call.args[0] for call in self.app.notify.call_args_list]


@asynccontextmanager
async def run_dashboard(cluster, *, size=(120, 40), frozen=False, status_wait_s=60.0, **settings):
    """Start the dashboard. `frozen` stops its clock. The long waits tolerate a loaded machine."""
    clocks = {"clock_ns": lambda: 5_000_000_000} if frozen else {}
    reader = _ObservedReader(cluster.access(), wall_ms=lambda: WALL_MS, status_wait_s=status_wait_s, **clocks)
    app = TopApp(reader, DashboardState(interval_s=60, **clocks, **settings))
    app.notify = mock.Mock(wraps=app.notify)
    with mock.patch("ticketing.tui.reader.LIST_TIMEOUT_S", 60):
        async with app.run_test(size=size) as pilot:
            top = Dashboard(app, pilot)
            await top.drawn()
            yield top
            # As in a terminal, stop the message loop first. `run_test` alone removes the screens under a running app.
            app.exit()
            await soon(lambda: not app.is_running)
