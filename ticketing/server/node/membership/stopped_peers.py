"""Know which members' processes have exited, and which of them can resume.

No guarantee rests on this, because a notice can be lost and a save can fail. It decides what the status says, and
whether waiting for stop approval is of any use.
"""

from collections.abc import Iterable, Mapping
from typing import Annotated

import msgspec

from ticketing.server.node.peers.handshake import LinkPeer
from ticketing.server.raft.types import Member

PEERS_MAX = 64


class SaveNotice(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """The payload of a SAVING frame: the sender is certain to stop, and will save its state."""

    until_ms: Annotated[int, msgspec.Meta(ge=0, le=1 << 47)]
    """The earliest time at which that state expires, in Unix milliseconds."""


class StoppedPeers:
    """All keys are incarnations."""

    def __init__(self) -> None:
        self.resumable: dict[int, int] = {}
        """The members that are stopping or have stopped with a saved state, and the expiry of that state."""
        self._exited: dict[int, int] = {}
        self._resumes: dict[int, int] = {}
        """The `resumes` of each member's last process to which a link was up."""

    def receive(self, incarnation: int, payload: bytes) -> None:
        """Handle a SAVING frame. Raises `msgspec.DecodeError` if it is malformed."""
        _put(self.resumable, incarnation, msgspec.msgpack.decode(payload, type=SaveNotice).until_ms)

    def exited(self, incarnation: int) -> None:
        """Note that a process was seen to exit."""
        _put(self._exited, incarnation, 0)

    @property
    def known_exits(self) -> tuple[int, ...]:
        """The processes that were seen to exit."""
        return tuple(self._exited)

    def assume_stopped(self, members: Iterable[Member], known: Mapping[int, int], until_ms: int) -> None:
        """Expect the other members to resume too, until they answer. `until_ms` is this member's own expiry.

        A member that is not in `known` was still running when this one stopped, so its state expires later.
        """
        for member in members:
            self.resumable[member.incarnation] = known.get(member.incarnation, until_ms)

    def linked(self, peer: LinkPeer) -> bool:
        """Handle a new outbound link. Return whether it is the first to a process that has resumed."""
        incarnation, resumes = peer.facts.incarnation, peer.facts.resumes
        self._exited.pop(incarnation, None)
        if self._resumes.get(incarnation) == resumes:
            return False
        _put(self._resumes, incarnation, resumes)
        self.resumable.pop(incarnation, None)
        return bool(resumes)

    def is_lost(self, member: Member, wall_ms: int) -> bool:
        """Return whether a member has exited and is not known to have a state that it can still resume."""
        return member.incarnation in self._exited and self.resumable.get(member.incarnation, 0) <= wall_ms

    def none_stays(self, members: Iterable[Member], reachable: Iterable[LinkPeer]) -> bool:
        """Return whether each of these members has exited, is about to save its state and exit, or is out of reach.

        If all are only out of reach, the fault may be this node's own and brief, so the result is False.
        """
        others = {each.incarnation for each in members}
        leaving = others & (self.resumable.keys() | self._exited.keys())
        return bool(leaving) and (others - leaving).isdisjoint(peer.facts.incarnation for peer in reachable)


def _put(values: dict[int, int], incarnation: int, value: int) -> None:
    values[incarnation] = value
    if len(values) > PEERS_MAX:
        del values[next(iter(values))]
