"""The part of a client session that the lock manager uses."""

from typing import Final

from ticketing.common.native import mypyc_attr
from ticketing.common.units import NEVER_NS
from ticketing.protocol.rights import FULL_RIGHTS
from ticketing.server.locks.table.record import LockRecord
from ticketing.server.wire import ReplyBuffer

# The values of `ManagerSession.liveness`, in rising order of suspicion. The module `liveness` has the transitions.
UNCHECKABLE: Final = 0
"""The client has sent no clock sample, so it would not answer a probe."""
ANSWERING: Final = 1
PROBED: Final = 2
SILENT: Final = 3


@mypyc_attr(allow_interpreted_subclasses=True)
class ManagerSession:
    """An authenticated client connection. The node's `ClientSession` extends this class."""

    __slots__ = (
        "_offset_ns",
        "_offset_read_ns",
        "ended",
        "heard_ns",
        "liveness",
        "name",
        "out",
        "queued",
        "reads_explanations",
        "reads_queue_full",
        "releases",
        "rights",
        "source",
        "youngest_first_us",
        "youngest_ranked_ns",
    )

    def __init__(self, source: str) -> None:
        self.source = source
        """The client's address without the port."""
        self.name = ""
        """The name from the client's `H` frame, at most 64 bytes; empty until then."""
        self.reads_queue_full = False
        """The client has said that it understands the reply `F`."""
        self.reads_explanations = False
        """The same for `Z`."""
        self.heard_ns = 0
        """When the node last read input from it."""
        self.liveness = UNCHECKABLE
        """From PROBED on, the node must report its next input to `LostClients.answered`."""
        self.rights = FULL_RIGHTS
        """The rights of the session's client token. A reload may replace them, but never changes their name."""
        self.out = ReplyBuffer()
        """The replies that the node writes at the end of the iteration."""
        self.queued = False
        """The session is in the `dirty` list."""
        self.ended = False
        """The connection is closed, so nothing more can be delivered."""
        self.releases: dict[int, None] = {}
        """The fencing tokens of its unanswered releases."""
        self.youngest_first_us = 1
        """When its youngest queued call began, by the client's clock. Frames without a time have 0 and never count."""
        self.youngest_ranked_ns = -NEVER_NS
        """The time by which that call was ranked."""
        self._offset_ns: int | None = None
        self._offset_read_ns = 0

    def may_change(self, held: LockRecord) -> bool:
        """Return whether a whole grant is in scope. A request names only one key of a set, which the node checks."""
        rights = self.rights
        return held.plain or not rights.prefixes or all(map(rights.allows, held.keys))

    def age_ns(self, first_us: int, now_us: int, read_ns: int) -> int:
        """Return how long before `read_ns` a call began, given the client's clock then and when it wrote the frame.

        Time spent in socket buffers would make a request look younger. The least delayed recent frame therefore
        gives the offset between the clocks. An older offset is raised by 0.2 % of its age, to allow for drift.
        """
        offset_ns = read_ns - now_us * 1000
        if self._offset_ns is not None:
            offset_ns = min(offset_ns, self._offset_ns + (read_ns - self._offset_read_ns) // 500)
        self._offset_ns, self._offset_read_ns = offset_ns, read_ns
        return read_ns - offset_ns - first_us * 1000


NO_SESSION: Final = ManagerSession("")
"""An ended session that stands in where there is no client."""
NO_SESSION.ended = True
