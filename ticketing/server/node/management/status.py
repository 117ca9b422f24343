"""Build the node's status. It is cheap enough to poll. docs/reference/admin-api.md describes the fields.

64-bit numbers are strings, because many JSON readers round them.
"""

import math
from collections.abc import Mapping
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from ticketing.common.units import MS, SECOND
from ticketing.protocol.releases import FINISHED
from ticketing.protocol.reports import models
from ticketing.server.locks.manager.stats import BOUNDS_S, Durations
from ticketing.server.locks.table.table import LockTable
from ticketing.server.node import incarnation as features
from ticketing.server.node.bootstrap.covers import all_keep_covers
from ticketing.server.node.bootstrap.driver import BootstrapDriver
from ticketing.server.node.bootstrap.journal import LeaseJournal
from ticketing.server.node.bootstrap.majority import silence_needed_ns
from ticketing.server.node.clients import Clients
from ticketing.server.node.clock.gate import ClockGate, read_together
from ticketing.server.node.clock.view import ClockView
from ticketing.server.node.leader.state import gate_open
from ticketing.server.node.leader.transitions import Leadership
from ticketing.server.node.management.activity import KeyTotals
from ticketing.server.node.management.preconditions import contact
from ticketing.server.node.management.stuck_keys import stuck_key
from ticketing.server.node.membership.coordinator import Coordinator
from ticketing.server.node.membership.node_lists import NodeLists
from ticketing.server.node.membership.rejoin import Rejoin
from ticketing.server.node.membership.replacement import ReplacementView
from ticketing.server.node.membership.resize import final_voters, is_proposed, open_resize
from ticketing.server.node.membership.shutdown import Shutdown
from ticketing.server.node.membership.stopped_peers import StoppedPeers
from ticketing.server.node.membership.verdict import Conditions, Verdict, predict, spare_voters
from ticketing.server.node.membership.voter_faults import VoterFaults, describe_causes
from ticketing.server.node.peers.links import Peers
from ticketing.server.node.peers.rollback_detection import resume_count
from ticketing.server.node.settings import NodeList
from ticketing.server.node.shell import Shell
from ticketing.server.node.state.local import LocalProcess
from ticketing.server.node.state.members import MemberRecord
from ticketing.server.raft.core import Raft
from ticketing.server.raft.election import Role

STATUS_FORMAT = 1
HEARD_NS = 2 * SECOND
"""A voter that has been silent for longer does not count towards redundancy."""


class Statistics(NamedTuple):
    """What the metrics need beyond the status. Values about queues are None unless the node serves."""

    waits: Durations
    holds: Durations
    leader_changes: int
    gate_closings: int
    waiting: int | None
    keys_waited_for: int | None
    longest_queue: int | None
    longest_wait_s: float | None
    longest_limited_wait_s: float | None
    removed_token_sessions: int
    held_by_token: Mapping[str, int] | None
    """By token name, like the following counts. None on a node that is not a member."""
    waiting_by_token: Mapping[str, int] | None
    quota_refusals_by_token: Mapping[str, int]
    sessions_by_token: Mapping[str, int]
    denied_by_token: Mapping[str, int]


def as_json(value: object) -> dict[str, Any]:
    """Convert a response model, or a dict that contains some, to plain JSON values."""
    return msgspec.json.decode(msgspec.json.encode(value), type=dict[str, Any])


class StatusReporter:
    """Describes this node and the cluster as it sees it."""

    def __init__(
        self,
        local: LocalProcess,
        shell: Shell,
        clients: Clients,
        peers: Peers,
        clock: ClockGate,
        leadership: Leadership,
        faults: VoterFaults,
        failed_waits: KeyTotals,
    ) -> None:
        self._local, self._shell = local, shell
        self._clients = clients
        self._peers = peers
        self._clock = clock
        self._leadership = leadership
        self._faults = faults
        self._failed_waits = failed_waits

    def status(
        self,
        membership: models.MembershipStatus,
        loop: models.LoopStatus,
        controls: models.ControlSummary,
        shutdown: Shutdown,
    ) -> models.NodeStatus:
        """Return the whole status, except for the part about the process."""
        local, clients, peers, member = self._local, self._clients, self._peers, self._local.member
        settings, spec, serving = local.settings, local.spec, self._leadership.serving is not None
        lock_counters = {f"lock_{name}": count for name, count in self._leadership.stats.counters.items()}
        status = models.NodeStatus(
            format=STATUS_FORMAT,
            version=settings.version,
            feature_level=features.CURRENT,
            cluster_version=local.cluster_version,
            configured_cluster_version=settings.cluster_version,
            supported_cluster_version=FINISHED,
            cluster_id=settings.cluster_id or None,
            place=spec.name,
            standalone=settings.standalone,
            incarnation=str(local.incarnation),
            resumes=resume_count(local.resumes),
            wall_ms=self._shell.wall_ns() // MS,
            disk_fault=self._shell.disk_fault() or None,
            role=self.role(),
            serving=serving,
            leader=self.leader() or models.Contact(),
            # A standalone node announces itself before it serves.
            leader_serves=serving or (not settings.standalone and clients.leader_address is not None),
            stopping=shutdown.stopping,
            membership=replace(membership, state=shutdown.waiting_for or membership.state),
            addresses=models.Addresses(spec.client, spec.peer or None, spec.admin or None),
            sessions=models.Sessions(
                clients.ready_count, clients.unauthenticated_count, clients.legacy_count
            ),
            limits=self._limit_use(),
            clients=clients.evidence(self._shell.elapsed_ns()),
            tokens=self._tokens(),
            links=models.Links(tuple(peers.missing()), peers.formats(), **peers.counters),
            counters=clients.counters | lock_counters,
            clock=self.clock(),
            loop=loop,
            controls=controls,
        )
        if member is None:
            return status
        return replace(
            status,
            node_id=str(local.me.node_id),
            domain=member.state.domain.label,
            raft=self.raft(member.raft),
            locks=self._locks(member.state.table),
            serves_in_s=_seconds(member.state.quarantine_left_ns(self._shell.elapsed_ns())),
        )

    def _tokens(self) -> models.TokenStatus:
        local, tokens = self._local, self._clients.tokens
        return models.TokenStatus(
            revision=local.settings.token_revision,
            outdated=tokens.overdue,
            outdated_peers=tuple(tokens.outdated_among(peer.place for peer in self._peers.reachable())),
            revoked=len(tokens.revoked.fingerprints) if local.cluster_version >= FINISHED else None,
            revoked_in_files=len(tokens.revoked_in_files),
            admits_no_client=tokens.admits_no_client,
            held=None if local.member is None else dict(local.member.state.table.held.by_token_name),
        )

    def _limit_use(self) -> dict[str, models.LimitUse]:
        found = {"sessions": (self._clients.ready_count, self._local.settings.limits.sessions)}
        if (leader := self._leadership.serving) is not None:
            found |= leader.lock_manager.limit_use()
        return {name: models.LimitUse(*use) for name, use in found.items()}

    def _locks(self, table: LockTable) -> models.LockStats:
        held = table.held
        totals = models.LockStats(
            held=len(held),
            next_token=str(table.next_token),
            key_sets=held.groups - held.permits - held.readers,
            semaphores=len(held.semaphores) - held.shared_keys,
            permits=held.permits_in_use,
            readers=held.readers,
        )
        if self._leadership.leader is None:
            return totals
        manager, waits = self._leadership.leader.lock_manager, self._leadership.stats.waits
        bounds_ms, maxima_ms = (bound_s * 1_000 for bound_s in BOUNDS_S), (ns / MS for ns in waits.maxima_ns)
        histogram = models.WaitHistogram(tuple(bounds_ms), tuple(waits.counts), tuple(maxima_ms))
        stuck = stuck_key(table, manager, self._failed_waits.totals(), self._shell.wall_ns() // MS)
        return replace(
            totals,
            waiting=manager.waiting,
            keys_waited_for=manager.keys_waited_for,
            waits=histogram,
            stuck=stuck,
        )

    def membership(
        self,
        driver: BootstrapDriver,
        rejoin: Rejoin | None,
        journal: LeaseJournal,
        lists: NodeLists,
        stopped: StoppedPeers,
    ) -> models.MembershipStatus:
        """Return the progress of bootstrap, rejoin and replacements."""
        local, bootstrap, now_ns = self._local, driver.protocol, self._shell.elapsed_ns()
        crash_wait_s = _seconds(journal.crash_wait_ns(now_ns))
        if local.settings.standalone:
            return models.MembershipStatus(state="standalone", crash_wait_s=crash_wait_s)
        peers, coordinator = self._peers.reachable(), self._leadership.coordinator
        voters = () if local.member is None else local.member.raft.configuration.voters
        absent = [
            record
            for record in local.member_records
            if record.member in voters and not self._peers.linked(record.incarnation)
        ]
        wall_ms = self._shell.wall_ns() // MS
        replacements = [] if coordinator is None else coordinator.replacements(now_ns)
        return models.MembershipStatus(
            state=bootstrap.state_text,
            waiting_for=tuple(bootstrap.waiting_for),
            nodes=local.settings.names,
            has_permit=bool(bootstrap.permit) and all(peer.facts.permit for peer in peers),
            forming=bootstrap.in_progress,
            lost_voters=tuple(record.place for record in absent if stopped.is_lost(record.member, wall_ms)),
            stopped_voters=tuple(
                models.StoppedVoter(record.place, stopped.resumable[record.incarnation])
                for record in absent
                if stopped.resumable.get(record.incarnation, 0) > wall_ms
            ),
            resumed_after_outage=local.member is not None and local.member.after_outage,
            recovered=bootstrap.recovered,
            crash_wait_s=crash_wait_s,
            peers_in_domain=tuple(peer.place for peer in peers if peer.domain),
            form_wait_s=_seconds(journal.expected_wait_ns(now_ns)),
            auto_recover=local.settings.auto_recover,
            majority=_majority_status(driver, now_ns),
            cluster=local.settings.cluster,
            node_list=describe_nodes(local.settings.node_list),
            config_outdated=lists.config_outdated,
            list_unsaved=lists.unsaved,
            retired=tuple(
                models.RetiredHost(known.name, known.address, known.generation, known.total, known.last_ms)
                for known in lists.attempts(now_ns)
            ),
            previous_domain=local.settings.earlier_domain or None,
            asked=() if rejoin is None else tuple(models.JoinRequest(*view) for view in rejoin.views()),
            replacements=tuple(map(describe_replacement, replacements)),
        )

    def leader(self) -> models.Contact | None:
        """Return the leader's name and addresses, if known."""
        record = None if self._local.member is None else self._local.member.leader_record
        return None if record is None else models.Contact(**contact(record))

    def role(self) -> str:
        """Return leader, candidate, follower, learner, or waiting for a non-member."""
        if self._local.member is None:
            return "waiting"
        raft = self._local.member.raft
        if raft.role is not Role.FOLLOWER:
            return "leader" if raft.role is Role.LEADER else "candidate"
        return "follower" if raft.configuration.is_voter(raft.me) else "learner"

    def raft(self, raft: Raft) -> models.RaftStatus:
        """Return the Raft state and every member."""
        records = (
            record for record in self._local.member_records if record.member in raft.configuration.members()
        )
        verdict = self._verdict(raft)
        return models.RaftStatus(
            term=str(raft.term),
            commit_index=str(raft.commit_index),
            applied_index=str(raft.applied_index),
            last_index=str(raft.last_index),
            joint=raft.configuration.joint,
            transferring=raft.transferring is not None,
            redundancy=verdict.redundancy,
            redundancy_limit=self._limit(verdict),
            members=tuple(self._member(raft, record) for record in records),
        )

    def _member(self, raft: Raft, record: MemberRecord) -> models.Member:
        progress, own = raft.progress(record.member), record.member == raft.me
        heard_ns = self._peers.heard_ns.get(record.incarnation)
        response_ns = self._clock.response_ns(record.incarnation, self._shell.elapsed_ns())
        non_voter = "leaving" if raft.configuration.joint else "learner"
        coordinator = self._leadership.coordinator if raft.role is Role.LEADER else None
        return models.Member(
            **contact(record),
            peer=record.peer or None,
            node_id=str(record.node_id),
            incarnation=str(record.incarnation),
            role="voter" if record.member in raft.configuration.voters else non_voter,
            command_id=record.command_id or None,
            linked=own or self._peers.is_up(record.incarnation),
            heard_ms=0 if own else None if heard_ns is None else (self._shell.elapsed_ns() - heard_ns) // MS,
            response_ms=0 if own else _scaled(response_ns, MS),
            match_index=None if progress is None else str(progress.match),
            lag=None if progress is None else max(0, raft.last_index - progress.match),
            alive=None
            if coordinator is None
            else coordinator.view().alive(record.member, self._shell.elapsed_ns()),
        )

    def redundancy(self, raft: Raft) -> tuple[int, tuple[models.Cause, ...]]:
        """Return how many more voters may fail, and the faults that lower that number.

        The number is negative only if this node cannot hear a majority.
        """
        verdict = self._verdict(raft)
        return verdict.redundancy, self._limit(verdict).causes

    def _verdict(self, raft: Raft) -> Verdict:
        """A voter can be heard although it is stopping or does not replicate. Only the leader knows that."""
        now_ns, coordinator = self._shell.elapsed_ns(), self._leadership.coordinator
        configuration, since_ns = raft.configuration, now_ns - HEARD_NS
        heard = {incarnation for incarnation, at_ns in self._peers.heard_ns.items() if at_ns >= since_ns}
        alive = frozenset(
            each for each in configuration.members() if each == raft.me or each.incarnation in heard
        )
        if (spare := spare_voters(configuration, alive)) < 0:
            return Verdict(spare, spare)
        if coordinator is not None and raft.role is Role.LEADER:
            verdict = predict(coordinator.view().conditions(now_ns))
        else:
            faults, covers = self._faults.current(now_ns), all_keep_covers(configuration.members())
            verdict = predict(Conditions(configuration, alive, faults, raft.leader, covers))
        # Commands take a negative value for a lost majority.
        return verdict._replace(redundancy=max(0, verdict.redundancy))

    def _limit(self, verdict: Verdict) -> models.RedundancyLimit:
        """A voter that returns is not linked to all others at once. That keeps the redundancy low, but is no fault."""
        assert self._local.member is not None
        members, now_ns = self._local.member.state.members, self._shell.elapsed_ns()
        causes = describe_causes(verdict.causes, members)
        names = (name for cause in causes for name in cause.nodes)
        if not causes or any(self._faults.has_just_returned(name, now_ns) for name in names):
            return models.RedundancyLimit()
        return models.RedundancyLimit(
            causes, tuple(sorted(map(members.name_of, verdict.without))), verdict.by_count
        )

    def gate(self) -> str:
        """Return whether this node could grant as leader: open, closed, or unknown for a non-member.

        It is also closed while a cluster's node needs a fencing token from its clock, and waits for chrony.
        """
        if self._local.settings.standalone:
            return "open"
        member = self._local.member
        needs_clock = member is None or member.state.table.next_token < member.token_floor
        if needs_clock and not self._clock.may_date_tokens(*self._now()):
            return "closed"
        if member is None:
            return "unknown"
        return "open" if gate_open(self._clock, member.raft, *self._now()) else "closed"

    def clock(self) -> models.ClockStatus:
        """Return the clock gate and each peer's clock relative to ours."""
        names = {peer.facts.incarnation: peer.place for peer in self._peers.reachable()}
        names |= {record.incarnation: record.place for record in self._local.member_records}
        views = self._clock.verdicts(*self._now())
        return models.ClockStatus(
            gate=self.gate(),
            delta_ms=self._clock.delta_ns // MS,
            steps=self._clock.steps,
            last_step_ms=_scaled(self._clock.last_step_ns, MS),
            source=self._clock.source_detail or None,
            source_ok=self._clock.source_synchronised,
            source_lost=self._clock.source_lost,
            source_error_ratio=self._clock.source_error_ratio,
            peers=tuple(_peer_clock(names.get(peer, "?"), view) for peer, view in views.items()),
        )

    def all_clocks(self) -> models.Clocks:
        """Return `clock` together with each peer's verdict on its own clock."""
        own, name = self.clock(), self._local.spec.name
        inside = {peer: view.reports_inside for peer, view in self._clock.verdicts(*self._now()).items()}
        peers = sorted(self._peers.reachable(), key=lambda peer: peer.place)
        return models.Clocks(
            gate=own.gate,
            delta_ms=own.delta_ms,
            steps=own.steps,
            last_step_ms=own.last_step_ms,
            source=own.source,
            source_ok=own.source_ok,
            source_lost=own.source_lost,
            source_error_ratio=own.source_error_ratio,
            place=name,
            wall_ms=self._shell.wall_ns() // MS,
            nodes=(
                models.ClockVerdict(name, own.gate == "open", own.peers),
                *(models.ClockVerdict(peer.place, inside.get(peer.facts.incarnation)) for peer in peers),
            ),
        )

    def _now(self) -> tuple[int, int]:
        return read_together(self._shell.elapsed_ns, self._shell.wall_ns)


def describe_nodes(nodes: NodeList) -> models.NodeList:
    """Return a node list as the admin API shows it."""
    return models.NodeList(nodes.generation, tuple(models.ListedNode(*spec) for spec in nodes.nodes))


def describe_resize(coordinator: Coordinator, now_ns: int) -> models.Resize | None:
    """Return the progress of the open resize, if any."""
    view = coordinator.view()
    resize = open_resize(view)
    if resize is None:
        return None
    if is_proposed(resize, view):
        state, why = "swapping", "waiting for the old and new majorities to commit the change"
    else:
        joined = len(final_voters(resize, view)) == len(resize.target.nodes)
        state = "catching_up" if joined and resize.add else "waiting"
        obstacle = coordinator.replacement.resize_obstacle(resize, view, now_ns)
        why = obstacle or coordinator.replacement.busy(view, now_ns) or "the voters change next"
    return models.Resize(state, why, resize.target.generation, resize.add, resize.remove)


def describe_replacement(view: ReplacementView) -> models.ReplacementStatus:
    """Return a replacement as the status and the event stream show it."""
    node_id = str(view.node_id) if view.node_id else None
    return models.ReplacementStatus(view.place, node_id, view.stage, view.text, view.operator)


def _peer_clock(name: str, view: ClockView) -> models.PeerClock:
    return models.PeerClock(
        place=name,
        verdict=view.verdict,
        difference_ms=_scaled(view.difference_ns, MS),
        error_ms=_scaled(view.error_ns, MS),
        age_s=_scaled(view.age_ns, SECOND, digits=2),
        round_trip_ms=_scaled(view.round_trip_ns, MS),
        rate_ppm=_scaled(view.rate_ppb, 1_000),
        rate_error_ppm=_scaled(view.rate_error_ppb, 1_000),
        steps=view.steps,
        thrown_away=view.thrown_away,
    )


def _scaled(value: int | None, unit: int, digits: int = 3) -> float | None:
    return None if value is None else round(value / unit, digits)


def _seconds(wait_ns: int) -> float:
    """Round up to a tenth, so that 0 always means that the wait is over."""
    return math.ceil(wait_ns / (100 * MS)) / 10 or 0


def _majority_status(driver: BootstrapDriver, now_ns: int) -> models.MajorityStatus | None:
    offers, cover = driver.protocol.offers, driver.cover()
    if offers is None:
        return None
    plan, waiting_for = (None, []) if driver.leader_alive() else offers.survey(now_ns)
    if cover is None:
        obstacle = driver.cover_obstacle()
    else:
        obstacle = "a change of nodes, versions or recover_with is in progress" if cover.closed else ""
    return models.MajorityStatus(
        obstacle=obstacle,
        wait_s=silence_needed_ns(0 if cover is None else cover.lease_s) // SECOND,
        recovers_in_s=None if plan is None else _seconds(plan.remaining_ns),
        waiting_for=tuple(waiting_for),
    )
