"""Read-only admin requests: locks, queues, members and statistics. See docs/reference/admin-api.md.

Every member knows the holders, but only the leader knows the queues. `lock_search` chooses the locks of a
listing, and this module describes them.
"""

from collections import Counter
from dataclasses import dataclass
from itertools import islice
from typing import Any

import msgspec

from ticketing.common.units import MS, SECOND
from ticketing.protocol.fields import SHARED, WAIT_MAX
from ticketing.protocol.reports import models
from ticketing.protocol.reports.audit import attribution
from ticketing.protocol.reports.slots import ranges_of
from ticketing.server.locks.manager.views import WaiterView, view_of
from ticketing.server.locks.table.record import LockRecord
from ticketing.server.locks.table.semaphore import Semaphore
from ticketing.server.node.clients import Clients
from ticketing.server.node.leader.transitions import Leadership
from ticketing.server.node.management.client_list import REMOTES_MAX, list_clients
from ticketing.server.node.management.event_source import EventSource
from ticketing.server.node.management.lock_search import LockSearch, Page, Selection, any_grant
from ticketing.server.node.management.preconditions import require_leader, require_member, require_same_term
from ticketing.server.node.management.scans import Scan
from ticketing.server.node.management.status import (
    Statistics,
    StatusReporter,
    as_json,
    describe_nodes,
    describe_resize,
)
from ticketing.server.node.management.waiter_search import WaiterSelection, longest_waiting
from ticketing.server.node.membership.coordinator import Announced
from ticketing.server.node.membership.replacement import ReplacementView
from ticketing.server.node.shell import Shell
from ticketing.server.node.snapshots.manager import SnapshotManager
from ticketing.server.node.state.local import LocalProcess
from ticketing.server.raft.core import Raft
from ticketing.server.raft.types import Member

WAITERS_PER_SLICE = 200
"""Describing a waiter and its key takes ten times as long as examining it."""


@dataclass(eq=False)
class Queries:
    """Responds to read-only admin requests, and collects the statistics for the metrics."""

    _local: LocalProcess
    _shell: Shell
    _clients: Clients
    _leadership: Leadership
    _snapshots: SnapshotManager
    _status: StatusReporter
    _event_source: EventSource

    def __post_init__(self) -> None:
        self.search = LockSearch(self._local, self._leadership)

    def keys(self, wanted: Selection, after: bytes, limit: int) -> Scan[models.LockPage]:
        """List the page of locks that follows a key."""
        return self._lock_page((yield from self.search.by_key(wanted, after, limit)))

    def first(self, order: str, wanted: Selection, limit: int) -> Scan[models.LockPage]:
        """List the first page by `age`, `lease_left` or `queue`. The last of these needs the leader."""
        scan = (
            self.search.by_queue(wanted, limit)
            if order == "queue"
            else self.search.by_time(order, wanted, limit)
        )
        return self._lock_page((yield from scan))

    def clients(self, holder: str, limit: int) -> Scan[dict[str, Any]]:
        """List the clients that are connected or hold locks, busiest first. This needs the leader."""
        return list_clients(self._local, self._leadership, list(self._clients.sessions.ready), holder, limit)

    def key(self, key: bytes, after: tuple[int, int] | None, limit: int) -> dict[str, Any]:
        """Return a key's holder, or up to `limit` of a semaphore's permits, and a page of its queue."""
        manager, now_ns = require_leader(self._local, self._leadership).lock_manager, self._shell.elapsed_ns()
        table = require_member(self._local).state.table
        held, lock, semaphore = any_grant(table, key), None, table.held.semaphores.get(key)
        records = () if semaphore is None else islice(semaphore.permits.values(), limit)
        permits = tuple(self._lock(key, record, {}) for record in records)
        if held is not None:
            remotes = self._clients.sessions.remotes_of(held.name, REMOTES_MAX) if held.name else []
            lock = msgspec.structs.replace(self._lock(key, held, {}), remotes=tuple(remotes))
        page = manager.queue_page(key, after, limit)
        waiters = tuple(_waiter(waiter, now_ns) for waiter in page.queue)
        cursor = f"{page.queue[-1].since_ns}.{page.queue[-1].owner}" if page.more else None
        waiting, shares = manager.waiting_for(key), _shares(semaphore)
        return as_json(
            models.LockDetail(lock, waiters, waiting, cursor, permits, self._blocked_by(key), shares)
        )

    def waiters(self, wanted: WaiterSelection, limit: int) -> Scan[dict[str, Any]]:
        """List the matching waiters of all keys, longest wait first. This needs the leader."""
        manager = require_leader(self._local, self._leadership).lock_manager
        found = yield from longest_waiting(self._local, self._leadership, wanted, limit + 1)
        rows = []
        for number, (key, position, waiter) in enumerate(found[:limit], start=1):
            if waiter.state is not None:  # It has not left since its slice.
                lock = self._lock(key, any_grant(require_member(self._local).state.table, key), {})
                described = _waiter(view_of(waiter), self._shell.elapsed_ns())
                rows.append(as_json(models.QueueEntry(position, described, lock)))
            if number % WAITERS_PER_SLICE == 0:
                yield
                require_same_term(self._local, self._leadership, manager)
        return {"entries": rows, "more": len(found) > limit}

    def _blocked_by(self, key: bytes) -> str | None:
        leader = self._leadership.serving
        blocking = None if leader is None else leader.lock_manager.blocked_by(key)
        return None if blocking is None else blocking.decode()

    def _lock_page(self, page: Page) -> models.LockPage:
        """The page stays a model, because converting its rows to JSON values would cost more than making them."""
        stale = self._leadership.serving is None
        # The table stores client names, not connections. One pass over 20,000 sessions takes about 1 ms.
        names = {held.name for _, held in page.rows if held is not None and held.name}
        remotes = {} if stale else self._clients.sessions.remotes_by_name(names)
        return models.LockPage(
            locks=tuple(self._lock(key, held, remotes) for key, held in page.rows),
            next=None if page.last_key is None else page.last_key.decode(),
            stale=stale,
            # Released dashboards take null as the sign to search by key instead.
            more=None if page.head_only else page.more,
        )

    def _lock(self, key: bytes, held: LockRecord | None, remotes: dict[str, str]) -> models.Lock:
        leader, now_ns = self._leadership.serving, self._shell.elapsed_ns()
        waiting = longest_wait_ms = None
        if held is not None and held.limit:  # A permit or a reader is shown under its semaphore's key.
            key = held.keys[0]
        paused = leader is not None and leader.lock_manager.pause_of(key) is not None
        if leader is not None:
            waiting = leader.lock_manager.waiting_for(key)
            if waiting and (head := leader.lock_manager.queue_page(key, None, 1).queue):
                longest_wait_ms = max(0, now_ns - head[0].began_ns) // MS
        if held is None:  # The key has waiters: a set that waits elsewhere, or ones whose grant is pending.
            blocked_by = self._blocked_by(key)
            return models.Lock(
                key.decode(),
                waiting=waiting,
                longest_wait_ms=longest_wait_ms,
                blocked_by=blocked_by,
                paused=paused,
            )
        name = held.name
        # A listing can have a million rows. The first fields go by position, because each keyword costs a search.
        lock = models.Lock(
            key.decode(),
            str(held.token),
            str(held.owner),
            name,
            held.lease,
            max(0, held.due_ns - now_ns) // MS,
            held.renewal,
            held.granted_wall_ms,
            waiting,
            longest_wait_ms,
            remotes.get(name),
            token_name=held.token_name or None,
            note=held.note or None,
            paused=paused,
        )
        if held.plain:
            return lock
        return (
            self._as_permit(lock, held)
            if held.limit
            else msgspec.structs.replace(lock, keys=_set_keys(held.keys))
        )

    def _as_permit(self, lock: models.Lock, held: LockRecord) -> models.Lock:
        """Add the fields of a permit or a reader."""
        semaphore = require_member(self._local).state.table.held.semaphores[held.keys[0]]
        limit, own_limit = semaphore.limit, None
        pool = self._local.controls.controls.pools.get(lock.key)
        if pool is not None and limit != SHARED:
            limit = pool.limit  # A record keeps the limit from the time of its grant.
        elif held.limit != limit:
            own_limit = held.limit
        return msgspec.structs.replace(
            lock,
            slot=held.slot,
            limit=None if limit == SHARED else limit,
            shared=limit == SHARED,
            own_limit=own_limit,
            in_use=semaphore.limits.used,
            weight=held.weight if held.limit < SHARED else None,
            slot_ranges=ranges_of(held.mask) if held.mask else None,
            holders=len(semaphore.permits),
        )

    def members(self) -> dict[str, Any]:
        """Return the members, the node list and the changes in progress. This needs the leader."""
        raft, coordinator = require_leader(self._local, self._leadership).raft, self._leadership.coordinator
        members, changes = require_member(self._local).state.members, []
        if coordinator is not None:
            views = coordinator.replacements(self._shell.elapsed_ns())
            started = {*members.used, *members.undone, *(record.command_id for record in members.records)}
            changes = [self._change(raft, view) for view in views]
            for name, announced in list(coordinator.announced.items()):
                if announced.command_id in started:
                    del coordinator.announced[name]
                elif all(view.place != name for view in views):
                    changes.append(describe_announced(name, announced))
        response = models.Members(
            self._status.raft(raft).members,
            highest_node_id=str(members.highest),
            node_list=describe_nodes(
                self._local.settings.node_list if coordinator is None else coordinator.view().current_nodes()
            ),
            resize=None if coordinator is None else describe_resize(coordinator, self._shell.elapsed_ns()),
        )
        return as_json(response) | {"changes": changes}

    def _change(self, raft: Raft, view: ReplacementView) -> dict[str, Any]:
        member = Member(view.node_id, view.incarnation)
        progress = raft.progress(member)
        learner = models.Learner(
            node_id=str(view.node_id),
            match_index=None if progress is None else str(progress.match),
            lag=None if progress is None else max(0, raft.last_index - progress.match),
            snapshot_percent=self._snapshots.percent(member),
        )
        change = models.Change(
            view.place, view.stage, view.text, self._event_source.stage_since_ms(view), view.operator
        )
        return as_json(change) | {"learner": as_json(learner) if view.node_id else None}

    def statistics(self) -> Statistics:
        """Return what the metrics need beyond the status."""
        leader, now_ns = self._leadership.serving, self._shell.elapsed_ns()
        manager = None if leader is None else leader.lock_manager
        member, access = self._local.member, self._clients.access
        stats = self._leadership.stats
        return Statistics(
            waits=stats.waits,
            holds=stats.holds,
            leader_changes=self._event_source.leader_changes,
            gate_closings=self._event_source.gate_closings,
            waiting=None if manager is None else manager.waiting,
            keys_waited_for=None if manager is None else manager.keys_waited_for,
            longest_queue=None if manager is None else manager.longest_queue,
            longest_wait_s=None if manager is None else manager.longest_wait_ns(now_ns) / SECOND,
            longest_limited_wait_s=(
                None if manager is None else manager.longest_wait_ns(now_ns, limited=True) / SECOND
            ),
            removed_token_sessions=access.removed_sessions,
            held_by_token=None if member is None else member.state.table.held.by_token_name,
            waiting_by_token=None if manager is None else manager.waiting_by_token_name,
            quota_refusals_by_token=stats.quota_refusals,
            sessions_by_token=access.sessions_by_name(),
            denied_by_token=access.denied,
        )

    def clock(self) -> dict[str, Any]:
        """Return this node's view of all clocks."""
        return as_json(self._status.all_clocks())


def _waiter(waiter: WaiterView, now_ns: int) -> models.Waiter:
    return models.Waiter(
        owner=str(waiter.owner),
        name=waiter.name,
        note=waiter.note or None,
        token_name=waiter.token_name or None,
        remote=waiter.source,
        waited_ms=max(0, now_ns - waiter.began_ns) // MS,
        wait_left_ms=max(0, waiter.due_ns - now_ns) // MS,
        lease_s=waiter.lease,
        keys=_set_keys(waiter.keys),
        shared=waiter.limit == SHARED,
        limit=waiter.limit if 0 < waiter.limit < SHARED and not waiter.needs_pool else None,
        weight=waiter.weight if 0 < waiter.limit < SHARED else None,
        renews=waiter.due_ns - waiter.since_ns >= WAIT_MAX * SECOND,
    )


def _shares(semaphore: Semaphore | None) -> tuple[models.PermitShare, ...]:
    if semaphore is None or semaphore.limit == SHARED:
        return ()
    counts = Counter[str]()
    for permit in semaphore.permits.values():
        counts[permit.token_name] += permit.weight
    ranked = sorted(counts.items(), key=lambda item: (-item[1], item[0]))
    return tuple(models.PermitShare(name or None, permits) for name, permits in ranked)


def _set_keys(keys: tuple[bytes, ...]) -> tuple[str, ...]:
    return tuple(key.decode() for key in keys) if len(keys) > 1 else ()


def describe_announced(name: str, announced: Announced) -> dict[str, Any]:
    """Return an announced replacement as `GET /v1/members` shows it."""
    why = f"waiting for the new {name} to start and join ({attribution(announced.who, announced.why)})"
    change = models.Change(name, "announced", why, announced.since_ms, True, announced.command_id)
    return as_json(change) | {"learner": None}
