"""What Raft asks of its node."""

import msgspec

from ticketing.server.raft.messages import Message
from ticketing.server.raft.types import Entry, Member


class Output(msgspec.Struct):
    """The work for one iteration.

    Apply `committed` before acting on `barriers`. `messages` can be sent at any point, since appends need no disk.
    """

    messages: list[tuple[Member, Message]] = []
    """In sending order. One object may go to several members, so it needs encoding only once."""
    committed: list[Entry] = []
    """Each committed entry once, in order.

    A large commit is spread over several outputs. The caller may clear `Entry.decoded` after applying it.
    """
    committed_left: bool = False
    """The next output has more committed entries."""
    barriers: list[int] = []
    barriers_lost: list[int] = []
    snapshots_wanted: list[Member] = []
    """Responsive members that need a snapshot. They are listed at every heartbeat until one begins."""
    given_up: list[Member] = []
    """Members that lag so far that the log is no longer retained for them."""
    rolled_back: list[Member] = []
    """Members that reported a shorter log than they had acknowledged."""
    role_changed: bool = False
    """The role, term or leader has changed since the last output."""
