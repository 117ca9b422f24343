"""The part of a client session that the lock manager uses."""

from __future__ import annotations

from typing import Final

from ticketing.native import mypyc_attr


@mypyc_attr(allow_interpreted_subclasses=True)
class ManagerSession:
    """An authenticated client connection. The node's `ClientSession` extends this class."""

    __slots__ = ("ended", "name", "out", "queued", "source")

    def __init__(self, source: str) -> None:
        self.source = source
        """The client's address without the port."""
        self.name = ""
        """The name from the client's `H` frame, at most 64 bytes; empty until then."""
        self.out: list[bytes] = []
        """Whole reply frames, which the node writes at the end of the iteration."""
        self.queued = False
        """The session is in the `dirty` list."""
        self.ended = False
        """The connection is closed, so nothing more can be delivered."""


NO_SESSION: Final = ManagerSession("")
"""An ended session that stands in where there is no client."""
NO_SESSION.ended = True
