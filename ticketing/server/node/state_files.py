"""Names and shared types of the files in `state/`. See docs/reference/state-files.md."""

from collections.abc import Sequence
from typing import Annotated

import msgspec

from ticketing.common.units import MS, RATE_PER_MILLE, SECOND
from ticketing.protocol.reports.revocations import Fingerprint
from ticketing.server.locks.controls import Controls

CONTROLS = "controls.json"
PERMIT = "permit.json"
RECORD = "record.json"
FLOOR = "floor.json"
REPLACE = "replace.json"
LEASES = "leases.json"
LEASES_COPY = "leases.copy"
REVOKED = "revoked.json"
SAVED = "saved"

CLOCK_BEHIND_NS = 60 * SECOND
"""After a reboot, a wall clock that is further behind a clean stop than this cannot tell how long ago that was."""

Duration = Annotated[int, msgspec.Meta(ge=0)]
Roster = dict[str, int]
"""The id of each voter's directory, by node name."""
CoverVersion = tuple[int, int, int]
"""The domain's first fencing token, the leader's term, and a serial number."""


class Cover(msgspec.Struct, frozen=True):
    """The limits of a leader's grants. See design/recovery.md#recovery-by-a-majority."""

    version: CoverVersion
    roster: Roster
    lease_s: Duration
    mark: int

    @property
    def closed(self) -> bool:
        """Whether this cover allows no recovery. It then names no directory."""
        return not self.roster


class StoredCover(msgspec.Struct, frozen=True):
    """A cover, and the id of the directory that holds it."""

    directory: int
    cover: Cover


class Epoch(msgspec.Struct, frozen=True):
    """Identifies the period between two membership changes of a domain."""

    domain_id: str
    node_ids: tuple[int, ...]
    """All members, in ascending order."""
    highest_node_id: int
    incarnations: tuple[int, ...] = ()
    """Of the same members. The files of 1.1 and earlier omit them."""


class LeaseBound(msgspec.Struct, frozen=True):
    """One member's upper bound on how long leases can still run. See design/recovery.md#leases.

    There are two kinds. A member that has lately granted leases of 30 s stores a *running* bound of 30 s, which counts
    from the start of the directory's next process. If it stops cleanly while its last lock has 12 s left, it stores an
    *exact* bound of 12 s, which counts from the stop. `is_exact` tells them apart.

    Every field has one meaning. A reader that knows more than the writer, such as how much time has passed, makes a new
    bound with one of the methods below. A field that an earlier release does not write has its default, which means
    "not recorded". The names are the format of `leases.json` and of two peer messages, so they cannot change.
    """

    # Both kinds have these.
    epoch: Epoch
    """The members whose grants the bound covers."""
    node_id: int
    """The member that wrote it."""
    remaining_ns: Duration
    """No lease outlasts this time."""

    exact_index: int = 0
    """The applied index whose locks an exact bound describes."""
    next_token: Annotated[int, msgspec.Meta(ge=0)] = 0
    """Not part of the bound. The files of 0.1.0 have no token mark, but a limit of the fencing tokens here."""
    lineage: tuple[int, ...] = ()
    """The incarnations that ran in the same directory, oldest first. The bound speaks for all of them. Since 1.2."""
    successor: Epoch | None = None
    """The domain that an automatic recovery has proposed, until this directory has a bound for it."""
    recent_ns: Duration = 0
    """The running bound that an exact one replaced, for `possibly_restored`. Since 1.3."""
    stopped_ms: int = 0
    """The Unix time of the clean stop, until a reader has accounted for the downtime."""
    cover: StoredCover | msgspec.UnsetType = msgspec.UNSET
    """Not part of the bound: it shares its write and seal, and stays valid beside any record of its directory."""

    @property
    def is_exact(self) -> bool:
        """Whether the bound describes the locks that were held, and not only the leases that were requested."""
        return self.exact_index != 0

    @property
    def domain_ids(self) -> tuple[str, ...]:
        """The domains that the directory's next process can join without losing this bound."""
        return tuple(epoch.domain_id for epoch in (self.epoch, self.successor) if epoch is not None)

    def announced(self, domain_id: str, incarnation: int) -> bool:
        """Return whether this process wrote the bound for this domain. Its `record.json` then keeps it valid."""
        return domain_id in self.domain_ids and self.lineage[-1:] == (incarnation,)

    def after(self, elapsed_ns: int) -> LeaseBound:
        """Return this bound as it stands `elapsed_ns` later on the same clock."""
        return msgspec.structs.replace(self, remaining_ns=max(0, self.remaining_ns - elapsed_ns))

    def after_reboot(self, wall_ns: int, trusted_ns: int) -> LeaseBound:
        """Return this bound for a reader that has only the wall clock to tell how long ago the writer stopped.

        The downtime is not subtracted. If it exceeds `trusted_ns`, or is unknown, the disk may have been restored.
        """
        expired = not -CLOCK_BEHIND_NS <= wall_ns - self.stopped_ms * MS <= trusted_ns
        return msgspec.structs.replace(self.possibly_restored() if expired else self, stopped_ms=0)

    def possibly_restored(self) -> LeaseBound:
        """Return this bound for a disk that may be an old snapshot, whose cluster went on granting similar leases."""
        if not self.recent_ns:
            return self
        remaining_ns = max(self.remaining_ns, with_rate_margin(self.recent_ns))
        return msgspec.structs.replace(self, remaining_ns=remaining_ns, exact_index=0)

    def on_another_clock(self) -> LeaseBound:
        """Return this bound for a clock that may run faster."""
        return msgspec.structs.replace(self, remaining_ns=with_rate_margin(self.remaining_ns))


def bounds_agree(bounds: Sequence[LeaseBound]) -> bool:
    """Return whether the bounds account for every process that could vote in the domains that they name."""
    # Only an interrupted recovery leaves a directory in an earlier domain, and any node of that recovery may have led.
    if len({bound.epoch.domain_id for bound in bounds if bound.successor is None}) > 1:
        return False
    if any(bound.successor is not None and len(bound.successor.node_ids) > len(bounds) for bound in bounds):
        return False
    if all(bound.lineage and bound.epoch.incarnations for bound in bounds):
        accounted = {incarnation for bound in bounds for incarnation in bound.lineage}
        return all(accounted.issuperset(bound.epoch.incarnations) for bound in bounds)
    return _every_member_reports(bounds)


def _every_member_reports(bounds: Sequence[LeaseBound]) -> bool:
    """The stricter rule for bounds of 1.1 and earlier, which have no lineage: one epoch, and all of its members."""
    reporters = tuple(sorted(bound.node_id for bound in bounds))
    one_epoch = len({(bound.epoch.domain_id, bound.epoch.highest_node_id) for bound in bounds}) == 1
    return one_epoch and all(bound.epoch.node_ids == reporters for bound in bounds)


def with_rate_margin(duration_ns: int) -> int:
    """Lengthen a duration by the 0.2 % that the rates of two elapsed clocks may differ."""
    return duration_ns * 1000 // RATE_PER_MILLE


class RevokedFile(msgspec.Struct, frozen=True):
    """The content of `revoked.json`."""

    fingerprints: tuple[Fingerprint, ...]


type ControlsVersion = tuple[int, int, int]
"""The writing leader's domain, as its first fencing token, then its term and a serial number. The highest wins."""


class ControlsDocument(msgspec.Struct, frozen=True):
    """The content of `controls.json`."""

    version: ControlsVersion = (0, 0, 0)
    controls: Controls = Controls()

    @property
    def is_written(self) -> bool:
        """Whether a leader has written it."""
        return any(self.version)
