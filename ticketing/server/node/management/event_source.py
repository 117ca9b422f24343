"""Turn changes of leader, clock gate, members, disk and load into events.

The source polls existing state a few times a second, so it adds nothing to the request path.
"""

from collections import Counter

from ticketing.common.units import MS, SECOND
from ticketing.server.node.clients import Clients
from ticketing.server.node.clock.gate import SOURCE_PENDING, ClockGate, read_together
from ticketing.server.node.events import EventLog
from ticketing.server.node.leader.transitions import Leadership
from ticketing.server.node.management.peer_log import PeerLog
from ticketing.server.node.management.status import StatusReporter, as_json, describe_replacement
from ticketing.server.node.membership.replacement import ReplacementView
from ticketing.server.node.peers.links import Peers
from ticketing.server.node.session import ClientSession
from ticketing.server.node.shell import Shell
from ticketing.server.node.state.local import LocalProcess
from ticketing.server.raft.core import Raft

POLL_NS = 200 * MS
TOTALS_NS = 1 * SECOND
TOKEN_NAMES_MAX = 8

_GATE_MESSAGES = {
    "open": "This node's clock agrees with a majority.",
    "closed": "This node cannot confirm that its clock agrees with a majority. If this lasts, run `ticketing clock`.",
    "unknown": "Clock checks pause until this node joins a cluster.",
}
_CHRONY_MESSAGE = (
    "This node cannot grant locks, because its chrony check fails."
    " Fix chrony, or remove clock.chronyc from node.toml and restart the node."
)
_SKIPPED_MESSAGE = (
    "A waiting client did not answer after a lease expired, so others go first until it does."
    " Check whether its process is frozen or its host is down."
)
_COUNTERS = {
    "lock": ("granted", "handed_over", "released", "extended", "expired", "cancelled", "timeout", "not_free"),
    "overload": (
        "busy_session",
        "busy_max_held",
        "busy_max_waiting",
        "busy_key",
        "busy_waiters",
        "busy_overload",
        "busy_keys",
        "too_many_sessions",
        "held_back_full",
        "busy_disk",
        "busy_clock",
    ),
}


class EventSource:
    """Compares the node's state with what it saw in the previous poll."""

    def __init__(
        self,
        local: LocalProcess,
        shell: Shell,
        events: EventLog,
        peers: Peers,
        clock: ClockGate,
        leadership: Leadership,
        status: StatusReporter,
    ) -> None:
        self._local, self._shell = local, shell
        self._events = events
        self._peers = peers
        self._clock = clock
        self._leadership = leadership
        self._status = status
        self._peer_log = PeerLog(shell, events)
        self._poll_ns = self._totals_ns = 0
        self._called_ns: int | None = None
        self._longest_pause_ns = 0
        """The longest time between two calls of `poll` since the last totals, which measures a stall."""
        self._seen: dict[str, object] = {"stalls": 0, "sessions": (0, 0), "disk": None}
        self._members: dict[tuple[str, str], str] = {}
        self._stages: dict[tuple[str, int], tuple[str, int]] = {}
        self._counts: Counter[str] = Counter()
        self._quota_refusals: Counter[str] = Counter()
        self.leader_changes = 0
        self.gate_closings = 0

    def poll(self, clients: Clients, stalls: int, now_ns: int, *, recovered: bool) -> None:
        """Emit events for whatever has changed, if a poll is due. `recovered` says how the domain formed."""
        self._longest_pause_ns = max(self._longest_pause_ns, now_ns - (self._called_ns or now_ns))
        self._called_ns = now_ns
        if now_ns < self._poll_ns:
            return
        self._poll_ns = now_ns + POLL_NS
        self._poll_leader()
        self._poll_clock()
        self._poll_silent_clients()
        if self._changed("disk", fault := self._shell.disk_fault() or None):
            self._events.add("member", what="disk", fault=fault)
        self._peer_log.poll(self._local.settings.names, self._peers.reachable())
        if self._local.member is not None:
            if self._changed("domain", domain := self._local.member.state.domain.label):
                self._events.add("member", what="domain", domain=domain, recovered=recovered)
            self._poll_members(self._local.member.raft)
            self._poll_replacements(now_ns)
        if now_ns >= self._totals_ns:
            self._totals_ns = now_ns + TOTALS_NS
            self._poll_totals(clients, stalls)

    def stage_since_ms(self, replacement: ReplacementView) -> int | None:
        """Return when a replacement entered its current stage, in Unix milliseconds, if a poll has seen it."""
        stage = self._stages.get((replacement.place, replacement.incarnation))
        return None if stage is None else stage[1]

    def _changed(self, subject: str, value: object) -> bool:
        before, self._seen[subject] = self._seen.get(subject), value
        return before != value

    def _poll_leader(self) -> None:
        member, role, serving = self._local.member, self._status.role(), self._leadership.serving is not None
        leader, term = (None, None) if member is None else (member.raft.leader, str(member.raft.term))
        if leader is not None and self._changed("elected", (leader, term)):
            self.leader_changes += 1
        if self._changed("leader", (leader, term, role, serving)):
            contact = self._status.leader()
            self._events.add(
                "leader", leader=contact and as_json(contact), term=term, role=role, serving=serving
            )

    def _poll_clock(self) -> None:
        step_ns = self._clock.observe(*read_together(self._shell.elapsed_ns, self._shell.wall_ns))
        if step_ns:
            self._shell.log(
                "warning", "the wall clock was set", message="The wall clock was stepped.", ms=step_ns // MS
            )
            self._events.add("gate", what="step", step_ms=step_ns // MS)
        gate, first, source = self._status.gate(), "gate" not in self._seen, self._clock.source_detail
        if source == SOURCE_PENDING or not self._changed("gate", gate):
            return
        closed = gate == "closed"
        self.gate_closings += closed
        peers = [peer for peer in self._status.clock().peers if closed and peer.verdict != "inside"]
        outside = [f"{peer.place}: {peer.verdict}, {peer.difference_ms} ms" for peer in peers]
        chrony_fails = closed and self._clock.source_synchronised is False
        if chrony_fails or not first:
            self._shell.log(
                "warning" if closed else "info",
                "clock gate",
                message=_CHRONY_MESSAGE if chrony_fails else _GATE_MESSAGES[gate],
                gate=gate,
                source=source,
                outside=outside,
            )
        clocks = [
            {"place": peer.place, "verdict": peer.verdict, "difference_ms": peer.difference_ms}
            for peer in peers
        ]
        self._events.add(
            "gate",
            what="gate",
            gate=gate,
            source=source or None,
            source_ok=self._clock.source_synchronised,
            outside=outside,
            clocks=clocks,
        )

    def _poll_silent_clients(self) -> None:
        silent = self._leadership.stats.silent_clients
        while silent:
            session, key = silent.popleft()
            assert isinstance(session, ClientSession)
            fields = {
                "key": key.decode(),
                "name": session.name,
                "remote": session.remote,
                "token_name": session.rights.name or None,
            }
            self._shell.log("warning", "waiters skipped", message=_SKIPPED_MESSAGE, **fields)
            self._events.add("lock", what="skipped", **fields)

    def _poll_members(self, raft: Raft) -> None:
        before, configuration = self._members, raft.configuration
        self._members = {
            (record.place, str(record.node_id)): "voter"
            if record.member in configuration.voters
            else "not_voting"
            for record in self._local.member_records
            if record.member in configuration.members()
        }
        for name, node_id in self._members | before:
            role = self._members.get((name, node_id), "removed")
            if before.get((name, node_id)) != role:
                self._events.add("member", what=role, place=name, node_id=node_id)
        spare, causes = self._status.redundancy(raft)
        if self._changed("redundancy", (spare, causes)):
            self._events.add("member", what="redundancy", redundancy=spare, causes=list(map(as_json, causes)))

    def _poll_replacements(self, now_ns: int) -> None:
        coordinator = self._leadership.coordinator
        before, self._stages = self._stages, {}
        for view in [] if coordinator is None else coordinator.replacements(now_ns):
            stage = before.get((view.place, view.incarnation))
            if stage is None or stage[0] != view.stage:
                stage = (view.stage, self._shell.wall_ns() // MS)
                self._events.add("member", what="change", **as_json(describe_replacement(view)))
            self._stages[view.place, view.incarnation] = stage

    def _poll_totals(self, clients: Clients, stalls: int) -> None:
        counts = Counter(self._leadership.stats.counters | clients.counters)
        increases, self._counts = counts - self._counts, counts
        by_token = Counter(self._leadership.stats.quota_refusals)
        at_quota, self._quota_refusals = by_token - self._quota_refusals, by_token
        details = {"overload": {"token_names": [name for name, _ in at_quota.most_common(TOKEN_NAMES_MAX)]}}
        for kind, names in _COUNTERS.items():
            if increased := {name: increases[name] for name in names if name in increases}:
                self._events.add(kind, what="counts", counts=increased, **details.get(kind, {}))
        if self._changed("stalls", stalls):
            self._events.add("overload", what="loop", gaps=stalls, longest_ms=self._longest_pause_ns // MS)
        self._longest_pause_ns = 0
        if self._changed("sessions", (clients.ready_count, clients.unauthenticated_count)):
            self._events.add(
                "session", open=clients.ready_count, unauthenticated=clients.unauthenticated_count
            )
