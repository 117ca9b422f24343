"""The base class of the dashboard's screens, and the messages that screens post to the application."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any

from textual.binding import Binding
from textual.message import Message
from textual.screen import Screen

from ticketing.reports.models import Lock
from ticketing.tui.live import commands
from ticketing.tui.live.dialogs import ConfirmScreen
from ticketing.tui.state import DashboardState

LOCK_BINDINGS = (
    Binding("c", "copy_key", "Copy the key", show=False),
    Binding("t", "copy_token", "Copy the fencing token", show=False),
    Binding("X", "revoke", "Revoke", tooltip="Revoke this lock"),
)
NODE_BINDINGS = (
    Binding("T", "transfer", "Transfer", tooltip="Transfer leadership"),
    Binding("R", "replace", "Replace", tooltip="Announce the replacement of this node"),
)


class QueryChanged(Message):
    """The screen needs different lists from the leader."""


@dataclass
class CommandConfirmed(Message):
    """The user confirmed a command."""

    command: commands.Command
    reason: str


class DashboardScreen(Screen[None]):
    """A screen that draws the dashboard state and acts on the selected lock or node."""

    def __init__(self, state: DashboardState) -> None:
        super().__init__()
        self.state = state
        self.glyphs = state.glyphs

    def show(self) -> None:
        """Draw the current state."""

    def selected_lock(self) -> Lock | None:
        """Return the lock that actions apply to."""
        return None

    def selected_node(self) -> str | None:
        """Return the name of the node that actions apply to."""
        return None

    def change_query(self, **changes: Any) -> None:
        """Update the query and request a refresh if it changed."""
        query = replace(self.state.query, **changes)
        if query != self.state.query:
            self.state.query = query
            self.app.post_message(QueryChanged())

    def check_action(self, action: str, parameters: tuple[object, ...]) -> bool | None:  # noqa: ARG002
        """Disable and hide the keys that change the cluster, unless `--admin` was given."""
        return self.state.admin or action not in ("revoke", "transfer", "replace")

    def action_copy_key(self) -> None:
        """Copy the selected key, unescaped."""
        if lock := self.selected_lock():
            self._copy(lock.key)

    def action_copy_token(self) -> None:
        """Copy the selected lock's fencing token."""
        if (lock := self.selected_lock()) and lock.token:
            self._copy(lock.token)

    def action_revoke(self) -> None:
        """Revoke the selected lock after confirmation."""
        if (lock := self.selected_lock()) and lock.token:
            self._confirm(commands.revoke(lock, self.glyphs))

    def action_transfer(self) -> None:
        """Transfer leadership after confirmation."""
        self._confirm(commands.transfer(self.selected_node(), self.glyphs))

    def action_replace(self) -> None:
        """Announce the selected node's replacement after confirmation."""
        if node := self.selected_node():
            self._confirm(commands.replace(node, self.glyphs))
        else:
            self.notify("select a node first: press tab")

    def _copy(self, text: str) -> None:
        self.app.copy_to_clipboard(text)
        self.notify(f"copied {self.glyphs.safe_key(text)}", markup=False)

    def _confirm(self, command: commands.Command) -> None:
        def closed(reason: str | None) -> None:
            if reason is not None:
                self.app.post_message(CommandConfirmed(command, reason))

        if self.state.snapshot and (name := self.state.snapshot.cluster.health.name):
            command = command._replace(question=f"Cluster: {self.glyphs.safe(name)}\n{command.question}")
        self.app.push_screen(ConfirmScreen(command), closed)
