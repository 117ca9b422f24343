"""Run the dashboard without a terminal, press keys and read the screen."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import asynccontextmanager
from typing import Any

from textual import events
from textual.keys import _character_to_key
from textual.pilot import Pilot
from textual.screen import Screen

from ticketing.tui.live.app import TopApp
from ticketing.tui.reader import Reader
from ticketing.tui.state import DashboardState

ROUNDS = 4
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


class Dashboard:
    """A running dashboard and its keyboard."""

    def __init__(self, app: TopApp, pilot: Pilot[None]) -> None:
        self.app = app
        self.pilot = pilot

    async def until(self, condition: Callable[[], Any], *, refresh: bool = True, tries: int = 2000) -> None:
        """Wait for a condition, for at least 20 s, and then for the screen, which is drawn after the state changes."""
        for _ in range(tries):
            if condition():
                await self.settle()
                return
            if refresh:
                self.app.action_refresh_now()
            await self.pilot.pause(0.01)
        raise AssertionError("the condition never held; the screen shows:\n" + "\n".join(self.lines()))

    async def until_shown(self, text: str, *, tries: int = 2000) -> None:
        await self.until(lambda: self.shows(text), tries=tries)

    async def press(self, *keys: str) -> None:
        """Press keys one at a time, and wait until each has been processed."""
        for key in keys:
            self.send(key)
            await self.settle()

    def send(self, *keys: str) -> None:
        """Send keys without waiting between them."""
        driver = self.app._driver
        assert driver is not None
        for key in keys:
            name = _character_to_key(key) if len(key) == 1 and not key.isalnum() else key
            event = events.Key(name, key if len(key) == 1 else _CHARACTERS.get(key))
            event.set_sender(self.app)
            driver.send_message(event)

    async def settle(self) -> None:
        """Drain the message queues. Handlers post further messages, so this takes several rounds."""
        for _ in range(ROUNDS):
            if self.app._exit:
                return
            await self.pilot._wait_for_screen()
            self.app.screen._on_timer_update()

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
    """Start the dashboard. `frozen` stops its clock. The long status wait tolerates a loaded machine."""
    clocks = {"clock_ns": lambda: 5_000_000_000} if frozen else {}
    reader = Reader(cluster.access(), wall_ms=lambda: WALL_MS, status_wait_s=status_wait_s, **clocks)
    app = TopApp(reader, DashboardState(interval_s=60, **clocks, **settings))
    async with app.run_test(size=size) as pilot:
        top = Dashboard(app, pilot)
        await top.until(lambda: app.state.snapshot, refresh=False)
        yield top
        # As in a terminal, stop the message loop first. `run_test` alone removes the screens under a running app.
        app.exit()
        await app._task
