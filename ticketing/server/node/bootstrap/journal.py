"""Keep a bound on this node's leases in `state/`, so that the next domain need not wait for the longest possible one.

Invariant: a leader accepts a request for a lease only if its synced bound covers that length.
Invariant: within one domain, a directory's epoch never goes back, and its bound covers every process in its lineage.
design/recovery.md has the safety argument.
"""

from collections.abc import Callable, Sequence

from msgspec import UNSET
from msgspec.structs import replace

from ticketing.common.units import MS, SECOND
from ticketing.protocol.fields import LEASE_MAX, WAIT_MAX
from ticketing.server.node.bootstrap.covers import OwnCover
from ticketing.server.node.settings import NodeSettings
from ticketing.server.node.shell import Shell
from ticketing.server.node.state.initial import QUARANTINE_S, InitialState
from ticketing.server.node.state.local import LocalProcess, MemberState
from ticketing.server.node.state.replicated import ReplicatedState
from ticketing.server.node.state_files import Cover, Epoch, LeaseBound, StoredCover

QUARANTINE_NS = QUARANTINE_S * SECOND
PERIOD_NS = (WAIT_MAX + LEASE_MAX) * SECOND
"""A lease length counts for this period and the next. By then the request has been granted and has expired."""
REWRITE_NS = 10 * SECOND
"""The interval of writes that nothing waits for. They lower the bound, and find a failed disk before a client does."""
TRANSFER_NS = 3 * SECOND // 2
"""Requests wait for this long after the disk has failed, so that another leader can take them. Finding one
can take a round of clock probes.
"""
LINEAGE_MAX = 16
"""How many recent processes a bound speaks for, besides those that it names as members."""
EXACT_WITHOUT_RESUME_NS = 900 * SECOND
"""An exact bound expires with the saved state, or after this time on a node that saves none."""


def _epoch(state: ReplicatedState) -> Epoch:
    records = state.members.records
    node_ids, incarnations = (
        tuple(each.node_id for each in records),
        tuple(each.incarnation for each in records),
    )
    return Epoch(state.domain.domain_id, node_ids, state.members.highest, incarnations)


def _extended_lineage(bound: LeaseBound, incarnation: int) -> tuple[int, ...]:
    lineage = [each for each in bound.lineage if each != incarnation] + [incarnation]
    named = bound.epoch.incarnations + (() if bound.successor is None else bound.successor.incarnations)
    return tuple(each for each in lineage if each in lineage[-LINEAGE_MAX:] or each in named)


def _bound_at_start(settings: NodeSettings, wall_ns: int) -> LeaseBound | None:
    """Return the bound from `state/`. After a long stop and a reboot, the disk may be a restored snapshot."""
    bound = settings.lease_bound
    if bound is None or not bound.stopped_ms:
        return bound
    return bound.after_reboot(wall_ns, settings.resume_ns or EXACT_WITHOUT_RESUME_NS)


class LeaseJournal:
    """Writes this node's lease bound, one write at a time and never on the event loop."""

    def __init__(self, local: LocalProcess, shell: Shell, begin_iteration: Callable[[], int]) -> None:
        self._local, self._shell = local, shell
        self._begin_iteration = begin_iteration
        self._previous = _bound_at_start(local.settings, shell.wall_ns())
        self.doubt = local.settings.state_doubt
        """Why the bound from `state/` does not prove that its writer has exited. A member has its own bound."""
        self._previous_at_ns = self._period_began_ns = self._written_ns = shell.elapsed_ns()
        self._epoch = self._stored_epoch = self._applied_epoch = Epoch("", (), 0)
        """The epoch to report, the one on disk, and the newest. Each follows the next."""
        self._removed_members_index = 0
        """The last log index that may have come from a removed member, whose messages are dropped from then on."""
        self._longest_s = self._longest_before_s = 0
        """The longest lease requested or applied here in this period, and in the one before."""
        self._stored_s = 0
        """The lease length that the disk certainly covers."""
        self._disk_worked_ns = self._written_ns
        self._writing = self._closed = self._refusing = False
        self.covered_s = 0
        """A request for a lease up to this length needs no call to `covers`."""
        self._lineage: tuple[int, ...] = ()
        self._successor: Epoch | None = None
        """The predecessor's `LeaseBound.successor`, while this member reports the predecessor's epoch."""
        self._announcing = False
        self._inherited_until_ns: int | None = None
        """When the predecessor's bound runs out. It is set until this member reports an epoch that names itself."""
        self.cover = OwnCover(local.incarnation, local.settings.stored_cover)
        self.on_cover_written: Callable[[int], None] = lambda _now_ns: None
        self._majority_s = LEASE_MAX
        """The lease length that the covers of a majority guarantee."""
        self.majority_overdue = False
        """Their disks are so late with a higher limit that requests no longer wait for it."""

    # --- before this process joins

    def announce(self, domain_ids: Sequence[str], now_ns: int) -> bool:
        """Return whether this process may ask these domains to admit it. If not, sync its incarnation first.

        A leader names a learner in its epoch before the learner hears of that. Without this write, a crash in between
        would leave a member that no directory accounts for.
        """
        bound = self._inheritable(now_ns)
        if bound is None:
            return True
        # The successor may have formed since the handshakes in which the peers named their domains.
        may_be_admitted = bound.epoch.domain_id in domain_ids or bound.successor is not None
        # A new record voids the cover of a clean stop, so write it again first.
        may_be_admitted |= self.cover.stored is not None and any(domain_ids)
        if may_be_admitted and self._local.incarnation not in bound.lineage:
            self._enter_lineage(bound, now_ns)
        return not self._announcing

    def announce_recovery(self, initial: InitialState, now_ns: int) -> None:
        """Keep the bound valid beside the record of an automatic recovery, which the caller must store next."""
        bound = self._inheritable(now_ns)
        if bound is not None:
            node_ids = tuple(each.node_id for each in initial.members)
            incarnations = tuple(each.incarnation for each in initial.members)
            successor = Epoch(initial.domain_id, node_ids, max(node_ids), incarnations)
            self._enter_lineage(replace(bound, successor=successor), now_ns)

    def _inheritable(self, now_ns: int) -> LeaseBound | None:
        bound = self.previous(now_ns)
        return None if bound is None or not bound.lineage or self.doubt or self._closed else bound

    def _enter_lineage(self, bound: LeaseBound, now_ns: int) -> None:
        def stored() -> None:
            self._announcing = False

        self._previous = replace(bound, lineage=_extended_lineage(bound, self._local.incarnation))
        self._previous_at_ns, self._announcing = now_ns, True
        self._store(self._previous, stored)

    def _store(self, bound: LeaseBound, done: Callable[[], None], *, final: bool = False) -> None:
        cover = self.cover.newest

        def stored() -> None:
            self.cover.written(cover)
            done()
            if cover is not None and not self._closed:
                self.on_cover_written(self._begin_iteration())

        bound = replace(bound, cover=UNSET if cover is None else StoredCover(self.cover.directory, cover))
        self._shell.store_lease_bound(bound, stored, final=final)

    # --- the leader's checks

    def covers(self, lease_s: int) -> bool:
        """Return whether a request for this lease may be handled. If not, start a write that covers it."""
        if lease_s > LEASE_MAX:
            return True  # The lock manager refuses it.
        if lease_s > self._stored_s and self._refusing:
            return False
        if lease_s > self._majority_s and self.majority_overdue:
            return False
        self._longest_s = max(self._longest_s, lease_s)
        self.covered_s = min(self._longest_s, self._stored_s, self._majority_s)
        self._write_if_short()
        return lease_s <= self.covered_s

    def limit_leases(self, lease_s: int, *, overdue: bool) -> None:
        """Take the lease length that the covers of a majority guarantee."""
        self._majority_s, self.majority_overdue = lease_s, overdue
        self.covered_s = min(self.covered_s, lease_s)

    @property
    def growing(self) -> bool:
        """Whether requests should wait, because a write that covers a longer lease may finish soon."""
        if self._longest_s > self._majority_s and not self.majority_overdue:
            return True
        return self._writing and self._longest_s > self._stored_s and not self._refusing

    def members_are_stored(self) -> bool:
        """Return whether the disk names the applied members. A leader promotes a learner only then."""
        return self._stored_epoch == self._applied_epoch

    # --- while this process is a member

    @property
    def epoch(self) -> Epoch:
        """The epoch that the bound reports."""
        return self._epoch

    def joined(self, member: MemberState, saved_epoch: Epoch | None = None) -> None:
        """Start the journal for a domain, or continue it after a resume or a restart. Call `rewrite` next."""
        self._epoch = self._applied_epoch = saved_epoch or _epoch(member.state)
        self._removed_members_index = self._longest_s = self._longest_before_s = 0
        self._stored_s = self.covered_s = 0
        self._lineage, self._inherited_until_ns, self._successor = (self._local.incarnation,), None, None
        if saved_epoch is not None or not self.doubt:
            self._inherit()
        self.doubt = ""
        if saved_epoch is not None or not member.state.applied_index:
            self._previous = None  # The quarantine comes with the snapshot or the saved state.

    def _inherit(self) -> None:
        """Speak for the directory's earlier processes in this domain, and in those that it has recovered from."""
        bound, incarnation = self._previous, self._local.incarnation
        if bound is None or not bound.lineage or self._epoch.domain_id not in bound.domain_ids:
            return
        self._lineage = _extended_lineage(bound, incarnation)
        if incarnation not in self._epoch.incarnations:
            self._epoch = bound.epoch
            self._successor = bound.successor
            self._inherited_until_ns = self._previous_at_ns + bound.remaining_ns

    def members_changed(self, member: MemberState) -> None:
        """Note a new epoch. It is reported once the table has all leases from the removed members."""
        epoch = _epoch(member.state)
        if epoch != self._applied_epoch:
            self._applied_epoch = epoch
            self._removed_members_index = member.raft.last_index
            self._observe(member)

    def tick(self, member: MemberState, now_ns: int) -> None:
        """Follow the applied leases and members, and forget old lease lengths."""
        self._observe(member)
        if not self._shell.disk_fault():
            self._disk_worked_ns = now_ns
        # A full disk is a fault too, but it still takes this file's writes.
        self._refusing = self._writing and now_ns - self._disk_worked_ns >= TRANSFER_NS
        if now_ns - self._period_began_ns >= PERIOD_NS:
            self._period_began_ns = now_ns
            self._longest_before_s = self._longest_s
            self._longest_s = self.covered_s = member.state.table.longest_lease = 0
        if now_ns - self._written_ns >= REWRITE_NS:
            self._write()

    def store_cover(self, cover: Cover) -> None:
        """Write a leader's cover, unless this directory has a newer one."""
        self._local.active_ns = self._shell.elapsed_ns()
        self.cover.accept(cover)
        self._write_if_short()

    def rewrite(self) -> None:
        """Write the bound now, or after the write in progress."""
        self._written_ns = self._shell.elapsed_ns() - REWRITE_NS
        self._write()

    def _observe(self, member: MemberState) -> None:
        self._longest_s = max(self._longest_s, member.state.table.longest_lease)
        # A new leader may have replaced uncommitted entries by fewer.
        caught_up = member.state.applied_index >= min(self._removed_members_index, member.raft.last_index)
        # The entry that added this process follows everything that its predecessors granted or applied.
        admitted = self._local.incarnation in self._applied_epoch.incarnations
        if caught_up and (admitted or self._inherited_until_ns is None):
            self._epoch, self._inherited_until_ns, self._successor = self._applied_epoch, None, None
        self._write_if_short()

    def _write_if_short(self) -> None:
        new_cover = self.cover.newest is not self.cover.stored
        if self._longest_s > self._stored_s or self._epoch != self._stored_epoch or new_cover:
            self._write()

    def _write(self) -> None:
        member = self._local.member
        if member is None or self._writing or self._closed:
            return
        self._written_ns = self._shell.elapsed_ns()
        bound, lease_s = self._running_bound(member, self._written_ns), self._lease_s(member)

        def stored() -> None:
            self._writing = self._refusing = False
            self._stored_s, self._stored_epoch = lease_s, bound.epoch
            self._begin_iteration()  # Deferred requests may be covered now.
            self._write_if_short()

        self._writing, self._disk_worked_ns = True, self._written_ns
        self._stored_s = min(self._stored_s, lease_s)
        self._store(bound, stored)

    def _lease_s(self, member: MemberState) -> int:
        return max(self._longest_s, self._longest_before_s, member.state.table.longest_lease)

    def _running_bound(self, member: MemberState, now_ns: int) -> LeaseBound:
        remaining_ns = max(member.state.quarantine_left_ns(now_ns), self._lease_s(member) * SECOND)
        if self._inherited_until_ns is not None:
            remaining_ns = max(remaining_ns, self._inherited_until_ns - now_ns)
        return LeaseBound(
            self._epoch,
            member.raft.me.node_id,
            remaining_ns,
            lineage=self._lineage,
            successor=self._successor,
        )

    def _final_bound(self, member: MemberState, now_ns: int) -> LeaseBound:
        state = member.state
        if self._epoch != self._applied_epoch or self._inherited_until_ns is not None:
            return self._running_bound(member, now_ns)
        remaining_ns = max(state.quarantine_left_ns(now_ns), state.table.last_expiry_ns() - now_ns)
        return LeaseBound(
            self._epoch,
            member.raft.me.node_id,
            remaining_ns,
            state.applied_index,
            lineage=self._lineage,
            recent_ns=self._lease_s(member) * SECOND,
        )

    # --- for the next domain

    def previous(self, now_ns: int) -> LeaseBound | None:
        """Return the bound for the previous domain, if this node has one."""
        return None if self._previous is None else self._previous.after(now_ns - self._previous_at_ns)

    def latest(self, now_ns: int) -> LeaseBound | None:
        """Return the bound that this node would bring to a domain formed now."""
        member = self._local.member
        return self.previous(now_ns) if member is None else self._final_bound(member, now_ns)

    def expected_wait_ns(self, now_ns: int) -> int:
        """Estimate the quarantine of a domain formed now, from this node's bound alone."""
        bound = self.latest(now_ns)
        return QUARANTINE_NS if bound is None else min(bound.remaining_ns, QUARANTINE_NS)

    def crash_wait_ns(self, now_ns: int) -> int:
        """Estimate the quarantine after a crash now, which also counts leases that were released."""
        member = self._local.member
        return (
            self.expected_wait_ns(now_ns)
            if member is None
            else self._running_bound(member, now_ns).remaining_ns
        )

    def left(self, member: MemberState) -> None:
        """Fix the bound for a domain in which this process will never respond again."""
        self._previous_at_ns = self._shell.elapsed_ns()
        self._previous = self._final_bound(member, self._previous_at_ns)

    def close(self, member: MemberState | None) -> None:
        """Write the final bound. All client sessions must be closed already."""
        if member is not None:
            self.left(member)
        self._closed = True
        bound = self.previous(self._shell.elapsed_ns())
        # Writing a doubtful bound again would make it look like this host's own.
        if bound is not None and not self.doubt:
            bound = replace(bound, stopped_ms=self._shell.wall_ns() // MS)
            self._store(bound, lambda: None, final=True)
