"""Proposes what the scheduler has decided, accounts for it while it is in flight, and replies once it is applied."""

from itertools import takewhile

from msgspec.structs import replace

from ticketing.common.units import MS
from ticketing.server.locks.change import ANY_RENEWAL, ChangeOwner
from ticketing.server.locks.codec import change_size, size_of
from ticketing.server.locks.commands import Extend, Grant, LockCommand
from ticketing.server.locks.counts import add_count
from ticketing.server.locks.manager.in_flight.backlogs import Backlogs, names_holder
from ticketing.server.locks.manager.in_flight.ending_grants import EndingGrants
from ticketing.server.locks.manager.in_flight.group_grants import GroupGrants
from ticketing.server.locks.manager.in_flight.held_quotas import HeldQuotas
from ticketing.server.locks.manager.output.proposals import ProposalBuffer
from ticketing.server.locks.manager.output.replies import Replies
from ticketing.server.locks.manager.queues.active_keys import ActiveKeys
from ticketing.server.locks.manager.queues.rush import Rush
from ticketing.server.locks.manager.queues.wait_queue import WaitQueues
from ticketing.server.locks.manager.records import (
    CANCEL,
    EXTEND,
    EXTENDING,
    FOLLOWED,
    FREEING,
    GRANTING,
    NOTHING,
    REVOKE,
    ActiveKey,
    Group,
    Request,
    Waiter,
)
from ticketing.server.locks.manager.session import ManagerSession
from ticketing.server.locks.manager.stats import LockStats
from ticketing.server.locks.table.record import LockRecord
from ticketing.server.locks.table.table import NO_EFFECT, LockTable
from ticketing.server.locks.token_names import NOTE_SEPARATOR, SEPARATOR, holder_label


class KeyCommands:
    """Keeps the queues, quotas and statistics in step with the commands in flight. It chooses no waiter."""

    def __init__(
        self,
        table: LockTable,
        keys: ActiveKeys,
        waiters: WaitQueues,
        proposals: ProposalBuffer,
        backlogs: Backlogs,
        replies: Replies,
        groups: GroupGrants,
        quotas: HeldQuotas,
        ends: EndingGrants,
        rush: Rush,
        stats: LockStats,
    ) -> None:
        self._held = table.held
        self._cancelled = table.cancelled
        self._keys = keys
        self._waiters = waiters
        self._proposals = proposals
        self._backlogs = backlogs
        self._replies = replies
        self._groups = groups
        self._quotas = quotas
        self._ends = ends
        self._rush = rush
        self._stats = stats

    def has_budget(self) -> bool:
        """Return whether any command could be proposed now."""
        return self._proposals.check_budget()

    def count_undeliverable(self) -> None:
        """Count the release of a grant that reached no client."""
        self._stats.counters["undeliverable"] += 1

    # --- proposing; each method returns False if the command has to wait

    def propose_grant(self, state: ActiveKey, waiter: Waiter, now_ns: int) -> bool:
        """Propose to grant a key that is free, or will be. The clock gate must be open."""
        wall_ms = self._proposals.wall_ms
        name, token_name = waiter.session.name, waiter.session.rights.name
        label = holder_label(name, token_name, waiter.note) if token_name or waiter.note else name
        waited_ms = waiter.waited_ms(now_ns)
        command = ChangeOwner(
            state.key, 0, waiter.owner, waiter.lease, wall_ms, label, ANY_RENEWAL, "", waited_ms
        )
        if not self._propose(state, command, change_size(state.key, label), waiter, None, False):
            return False
        if token_name:
            self._quotas.charge(state, waiter, None)
        return True

    def propose_group(self, group: Group, now_ns: int) -> bool:
        """Propose to grant a queued key set, permit or shared lock, or refuse it. The clock gate must be open."""
        groups, waiter, key = self._groups, group.waiters[0], group.keys[0]
        if group.limit and groups.keys_left() + self._keys.states[key].free <= 0:
            self._replies.busy(waiter, key, "busy_keys")
        elif not groups.propose(waiter, group, now_ns):
            return False
        elif self._rush.crowds:
            self._rush.granted(waiter)
        self._waiters.remove(waiter)
        return True

    def propose_end(
        self,
        state: ActiveKey,
        held: LockRecord,
        waiter: Waiter | None,
        request: Request | None,
        now_ns: int,
        renewal: int = ANY_RENEWAL,
    ) -> bool:
        """Propose one command that ends `held`, and hands it over to `waiter` if there is one."""
        wall_ms = self._proposals.wall_ms
        token_name = label = ""
        if waiter is None:
            change = ChangeOwner(state.key, held.token, 0, 0, wall_ms, "", renewal)
        else:
            name, token_name = waiter.session.name, waiter.session.rights.name
            label = holder_label(name, token_name, waiter.note) if token_name or waiter.note else name
            waited_ms = waiter.waited_ms(now_ns)
            change = ChangeOwner(
                state.key, held.token, waiter.owner, waiter.lease, wall_ms, label, renewal, "", waited_ms
            )
        command: LockCommand = change
        size = change_size(state.key, label)
        if request is not None and request.kind == REVOKE:
            command = replace(request.command, change=change)
            size = size_of(command)
        elif request is not None:
            session = request.session
            # Hot path: a label without a note or a token name is just the client's name.
            if (session.name != held.label or session.rights.name) and not _is_holder(session, held):
                client = f"{session.name or 'an unnamed client'} at {session.source}"
                change.by = holder_label(client, session.rights.name)
                size = size_of(command)
        if not self._propose(state, command, size, waiter, request):
            return False
        if token_name or (self._held.by_token_name and SEPARATOR in held.label):
            self._quotas.charge(state, waiter, held, may_fail=command is not change)
        if not held.plain:
            self._ends.group_proposed(state, held, held.keys[0] in self._keys.controls.pools)
            if waiter is not None:
                add_count(self._groups.grantees, waiter.owner_id, 1)
                # The apply settles the queue, without an extra iteration.
                self._waiters.unblocked.pop(self._keys.states[held.keys[0]], None)
        # An extension overwrites the grant's timestamp, which leaves only the wall clock to measure by.
        self._stats.holds.add(
            (wall_ms - held.granted_wall_ms) * MS if held.renewal else now_ns - held.stamp_ns
        )
        return True

    def propose_void_revocation(self, state: ActiveKey, request: Request) -> bool:
        """Log a revocation that does not match the holder, so that every node remembers its id."""
        command = replace(request.command, change=ChangeOwner(state.key, request.ident))
        return self._propose(state, command, size_of(command), None, request)

    def propose_extension(self, state: ActiveKey, held: LockRecord, request: Request) -> bool:
        """Merge the backlog's extensions, up to the first request that may end `held`, into one command.

        This is safe because each of them arrived before the command. `request` stays first in the backlog.
        """
        backlog = state.backlog
        assert backlog is not None
        before = list(takewhile(lambda other: not _may_end(other, held), backlog))
        merged = [other for other in before if names_holder(other, held) and not other.session.ended]
        command = Extend(state.key, held.token, max(held.lease, *(other.lease for other in merged)))
        if not self._propose(state, command, size_of(command), None, request):
            return False
        state.in_flight = EXTENDING
        if len(merged) > 1:
            request.merged = tuple(merged[1:])
            for _ in before:
                backlog.popleft()
            backlog.extendleft(r for r in reversed(before) if r is request or not names_holder(r, held))
        return True

    def _propose(
        self,
        state: ActiveKey,
        command: LockCommand,
        size: int,
        waiter: Waiter | None,
        request: Request | None,
        reserve: bool = True,
    ) -> bool:
        if not self._proposals.add(command, size, reserve):
            return False
        if not reserve and (state.in_flight or not state.free):
            self._groups.claim(state)
        state.batch = self._proposals.batch
        state.request = request
        state.in_flight = FREEING if waiter is None else GRANTING
        state.grantee = waiter
        if waiter is not None and self._waiters.by_owner and waiter.owner_id in self._waiters.by_owner:
            if self._rush.crowds:
                self._rush.granted(waiter)
            self._set_grantee(state, waiter)
        if state.deferred_in is not None:
            self._keys.defer(state, None)
        return True

    def take_over(self, state: ActiveKey, waiter: Waiter) -> None:
        """Redirect a grant in flight, whose session has ended, to a request with the same owner and lease."""
        self._stats.counters["taken_over"] += 1
        former = state.grantee
        assert former is not None
        self._set_grantee(state, waiter)
        waiter.rank = former.ensure_rank()  # A failed revocation puts the grantee back in the queue.

    def _set_grantee(self, state: ActiveKey, waiter: Waiter) -> None:
        if waiter.state is not None:
            self._waiters.remove(waiter)
        state.grantee = waiter
        if waiter.owner_id in self._waiters.by_owner and waiter.group is None:
            self._keys.watch(state, waiter.session)

    # --- results

    def applied(self, state: ActiveKey, command: ChangeOwner | Extend, outcome: int) -> bool:
        """Reply to the requests behind the key's command in flight. Return whether the caller must settle the key."""
        assert state.in_flight, state.key
        assert state.batch.taken_ns >= 0, "applied before it was proposed"
        waiter, request, followed = state.grantee, state.request, state.in_flight == FOLLOWED
        state.in_flight = NOTHING
        state.grantee = state.request = None
        if state.watched is not None:
            self._keys.watch(state, None)
        if self._quotas.charges:
            self._quotas.applied(state)
        succeeded = outcome != NO_EFFECT
        if succeeded and type(command) is ChangeOwner and command.renewal != ANY_RENEWAL:
            self._stats.counters["expired"] += 1
        granted = False
        if waiter is not None:
            if waiter.group is not None:
                add_count(self._groups.grantees, waiter.owner_id, -1)
            if succeeded:
                granted = self._deliver(
                    state, waiter, outcome, "handed_over" if command.expect else "granted"
                )
            elif waiter.owner_id in self._cancelled:
                self._replies.timeout(waiter, state.key, "cancelled_waiting")
            elif self._waiters.over_quota(waiter.session, 1):
                self._replies.over_quota(waiter, state.key, "busy_max_waiting")
            else:
                self._waiters.put_back(state, waiter)
        if request is not None and request.kind == REVOKE:
            self._stats.counters["revoked"] += succeeded
            request.done(outcome)
        elif request is not None and request.kind == CANCEL:
            request.dequeued |= succeeded
            self._backlogs.finish_cancel(request)
        elif request is not None:
            self._replies.result(request, succeeded=succeeded)
            for other in request.merged:
                self._replies.result(other, succeeded=succeeded)
        if granted and state.first is not None:
            # Hot path: after a hand-over, the rest of the queue just waits for the new holder.
            return bool(state.backlog or state.undelivered or state.try_waiter or state.free)
        return not followed and not self._keys.drop_if_idle(state)

    def group_applied(self, command: Grant, token: int) -> ActiveKey:
        """Reply to the grantee of a key set or permit, and return the state of the new record's key."""
        grant = self._groups.applied(command)
        held = self._held.find(grant.key, token)
        assert token != NO_EFFECT, "everything that a grant needs is reserved while it is in flight"
        assert grant.grantee is not None
        grant.key = grant.key if held is None else held.key
        self._deliver(grant, grant.grantee, token, "granted")
        state = self._keys.activate(grant.key)
        state.undelivered = grant.undelivered
        return state

    def _deliver(self, state: ActiveKey, waiter: Waiter, token: int, reason: str) -> bool:
        """Reply to a grantee, and return whether its grant still holds."""
        held = self._held.get(state.key)
        key = state.key if waiter.group is None else waiter.group.keys[0]
        if held is None or held.token != token:
            self._replies.timeout(waiter, key, "void")
            return False
        self._stats.waits.add(state.batch.taken_ns - waiter.began_ns)
        # The client adds this to the time at which it sent this request, so an earlier one must not count.
        waited_ns = state.batch.taken_ns - waiter.read_ns
        if waited_ns >= MS:
            by_key = self._stats.key_wait_ns
            by_key[key] = by_key.get(key, 0) + waited_ns
        if held.limit and not held.shared:
            self._replies.permit(waiter, held, waited_ns // MS, reason)
        else:
            self._replies.granted(waiter, key, token, waited_ns // MS, reason)
        if waiter.session.ended:
            state.undelivered = token
        return True


def _is_holder(session: ManagerSession, held: LockRecord) -> bool:
    """Compare names, because a holder may have reconnected since its grant."""
    client, _, token_name = held.label.partition(SEPARATOR)
    return token_name == session.rights.name and client.partition(NOTE_SEPARATOR)[0] == session.name


def _may_end(request: Request, held: LockRecord) -> bool:
    return request.kind == REVOKE or (request.kind != EXTEND and names_holder(request, held))
