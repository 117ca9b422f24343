"""What Raft asks of its node."""

from ticketing.server.raft.entry import Entry
from ticketing.server.raft.messages import Message
from ticketing.server.raft.types import Member


class Output:
    """The work for one iteration.

    Apply `committed` before acting on `barriers`. `messages` can be sent at any point, since appends need no disk.
    """

    __slots__ = (
        "barriers",
        "barriers_lost",
        "committed",
        "committed_left",
        "given_up",
        "messages",
        "role_changed",
        "rolled_back",
        "snapshots_wanted",
    )

    def __init__(self) -> None:
        self.messages: list[tuple[Member, Message]] = []
        """In sending order. One object may go to several members, so it needs encoding only once."""
        self.committed: list[Entry] = []
        """Each committed entry once, in order.

        A large commit is spread over several outputs. The caller may clear `Entry.decoded` after applying it.
        """
        self.committed_left = False
        """The next output has more committed entries."""
        self.barriers: list[int] = []
        self.barriers_lost: list[int] = []
        self.snapshots_wanted: list[Member] = []
        """Responsive members that need a snapshot. They are listed at every heartbeat until one begins."""
        self.given_up: list[Member] = []
        """Members that lag so far that the log is no longer retained for them."""
        self.rolled_back: list[Member] = []
        """Members that reported a shorter log than they had acknowledged."""
        self.role_changed = False
        """The role, term or leader has changed since the last output."""
