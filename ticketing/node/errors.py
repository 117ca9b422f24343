"""Errors that a node reports to the admin API."""

from __future__ import annotations

from typing import Any


class CannotError(Exception):
    """This node cannot handle the request now. docs/reference/admin-api.md lists the values of `code`."""

    def __init__(self, code: str, message: str, *, node: dict[str, Any] | None = None) -> None:
        super().__init__(message)
        self.code = code
        self.node = node
        """The node to ask instead: `{"place", "client", "admin"}`."""
