"""Errors that a node reports to the admin API."""

from typing import Any, NamedTuple


class Refused(NamedTuple):
    """Why the leader does not accept a membership command."""

    reason: str
    """A stable value for programs. docs/reference/admin-api.md lists them."""
    text: str


class CannotError(Exception):
    """This node cannot handle the request now. docs/reference/admin-api.md lists the values of `code` and `reason`."""

    def __init__(
        self, code: str, message: str, *, node: dict[str, Any] | None = None, reason: str = ""
    ) -> None:
        super().__init__(message)
        self.code = code
        self.node = node
        """The node to ask instead: `{"place", "client", "admin"}`."""
        self.reason = reason
