"""A member's part in covers: hold the leader's newest one, and say what the disk guarantees.

A cover states the limits of a leader's grants, so that a majority can recover without it. See `leader/covers.py`.

Invariant: a directory's cover never goes back. A directory that loses its cover counts for no recovery.
Invariant: an acknowledgement names only limits that the disk holds, whichever of the pending writes reach it.
"""

from collections.abc import Iterable

import msgspec

from ticketing.server.node import incarnation as features
from ticketing.server.node.state.initial import InitialMember
from ticketing.server.node.state.members import MemberRecord
from ticketing.server.node.state_files import Cover, CoverVersion, Roster, StoredCover
from ticketing.server.raft.types import Member


class StoreCover(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """The leader's COVER frame. It is repeated until the member has synced the cover."""

    cover: Cover


class CoverAck(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """A member's COVER frame: the limits that its disk has now, and keeps through every write up to `version`."""

    version: CoverVersion
    lease_s: int
    mark: int
    synced: bool


decode_cover = msgspec.msgpack.Decoder(StoreCover | CoverAck).decode


def roster_of(voters: Iterable[MemberRecord | InitialMember]) -> Roster:
    """Return the directories in which these processes run."""
    return {voter.place: features.directory_of(voter.incarnation) for voter in voters}


def all_keep_covers(members: Iterable[Member]) -> bool:
    """Return whether each of these processes runs with `recover_with = "majority"`, so that covers limit grants."""
    return all(features.directory_of(member.incarnation) for member in members)


class OwnCover:
    """The cover of this process's directory. `LeaseJournal` writes it with each lease bound."""

    def __init__(self, incarnation: int, stored: StoredCover | None) -> None:
        self.directory = features.directory_of(incarnation)
        self.newest = stored.cover if stored is not None and stored.directory == self.directory else None
        """The cover for the next write."""
        self.stored = self.newest
        """The cover on the disk."""
        # The previous process may have crashed before its sync, so only this one's writes guarantee anything.
        self._lease_s = self._mark = 0
        self._synced = False

    @property
    def ack(self) -> CoverAck | None:
        """The acknowledgement of the newest cover, if there is one."""
        if self.newest is None:
            return None
        return CoverAck(self.newest.version, self._lease_s, self._mark, self._synced)

    def accept(self, cover: Cover) -> None:
        """Take a cover for the next write, unless it is older than the one at hand."""
        before = self.newest
        if before is not None and cover.version <= before.version:
            return
        if before is None or before.roster != cover.roster:
            self._lease_s = self._mark = 0  # The stored limits bind only a recovery by the old roster.
        # The lower limits hold before and after the write. A new leader can use them at once, even on a failed disk.
        self._lease_s, self._mark = min(self._lease_s, cover.lease_s), min(self._mark, cover.mark)
        self.newest, self._synced = cover, False

    def written(self, cover: Cover | None) -> None:
        """Note that a write with this cover has been synced."""
        if cover is not None and self.newest is not None:
            self.stored = cover
            if cover == self.newest:
                self._lease_s, self._mark, self._synced = cover.lease_s, cover.mark, True

    def void(self) -> None:
        """Forget the cover. The next `record.json` voids the stored one."""
        self.newest = self.stored = None
