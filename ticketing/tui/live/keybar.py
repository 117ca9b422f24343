"""The key bar and the help text, both generated from the active bindings."""

from __future__ import annotations

from textual.binding import Binding
from textual.keys import format_key
from textual.screen import Screen

from ticketing.console.text import Cell, Tone
from ticketing.tui.live.lines import Lines

_HIDDEN_ACTIONS = ("_left", "_right", "copy_text", "help_quit", "focus_next", "focus_previous")
"""Suffixes of textual's built-in actions that are of no use here."""


def _key_name(key: str) -> str:
    if key.startswith("ctrl+"):
        return "^" + key.removeprefix("ctrl+").upper()
    return name if (name := format_key(key)).isascii() else key


def _active_bindings(screen: Screen[object]) -> list[list[Binding]]:
    """Group a screen's bindings by action. Help and quit come first, so a narrow key bar keeps them."""
    groups: dict[str, list[Binding]] = {"help": [], "quit": []}
    for active in screen.active_bindings.values():
        binding = active.binding
        if (
            active.enabled
            and binding.description
            and (binding.show or not binding.action.endswith(_HIDDEN_ACTIONS))
        ):
            groups.setdefault(binding.action, []).append(binding)
    return [sorted(group, key=lambda binding: not binding.show) for group in groups.values() if group]


def help_text(screen: Screen[object]) -> str:
    """Return one line per action, with all its keys."""
    return "\n".join(
        f"{' '.join(_key_name(binding.key) for binding in group):12}{group[0].tooltip or group[0].description}"
        for group in _active_bindings(screen)
    )


class KeyBar(Lines):
    """The bottom line, which shows the main keys."""

    def on_mount(self) -> None:
        """Redraw whenever the bindings change."""
        self.screen.bindings_updated_signal.subscribe(self, self._show_keys)
        self.call_after_refresh(self._show_keys, self.screen)

    def _show_keys(self, screen: Screen[object]) -> None:
        if screen is self.app.screen:
            line: list[Cell] = []
            for binding, *_ in _active_bindings(screen):
                if binding.show:
                    line += [
                        Cell(_key_name(binding.key), Tone.NAME),
                        Cell(f" {binding.description}  ", Tone.DIM),
                    ]
            self.show([line])
