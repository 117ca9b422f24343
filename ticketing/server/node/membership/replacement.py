"""The leader's decisions when a new process replaces a node's voter. See design/specification.md#cluster.

Replacements run one at a time. The process becomes a learner with a new node id and catches up. One joint change
swaps it for the old voter. The replacement ends when the new voter has applied the final configuration. To preserve
redundancy, only a learner that has caught up enters a majority, and a working voter stays while a cut link would make
the verdict worse without it.

A resize takes the same steps with two learners, or with none. Voters can rejoin while it waits.

Decisions are replicated and requests are repeated every second, so a new leader continues with an empty
`Replacement`.
"""

from collections.abc import Iterator
from typing import NamedTuple

from ticketing.common.units import SECOND
from ticketing.protocol.reports.audit import Code, attribution
from ticketing.protocol.reports.models import AuditAction
from ticketing.protocol.reports.redundancy import problems, repairs
from ticketing.server.node.errors import Refused
from ticketing.server.node.membership.actions import (
    Action,
    Audit,
    Done,
    ProposeChange,
    SendAccepted,
    Transfer,
    proposal,
)
from ticketing.server.node.membership.commit_history import CommitHistory
from ticketing.server.node.membership.liveness import SILENT_NS, ClusterView
from ticketing.server.node.membership.messages import (
    LONG_TEXT_MAX,
    TEXT_MAX,
    JoinAccepted,
    JoinRequest,
    JoinResponse,
    JoinVerdict,
)
from ticketing.server.node.membership.resize import (
    OpenResize,
    final_voters,
    is_added,
    open_resize,
    replacing_learners,
)
from ticketing.server.node.membership.voter_faults import LASTING_NS
from ticketing.server.node.settings import CLOCK_GENERATION_MAX, NodeList, NodeSpec
from ticketing.server.node.state.members import ListChange, MemberRecord, MembersChange
from ticketing.server.raft.membership import moving_to, swapping, with_learner, without_learner
from ticketing.server.raft.types import Configuration, Member

LEARNER_SILENT_NS = 10 * SECOND
REQUEST_VALID_NS = 3 * SECOND
"""A join request expires unless it is repeated within this time."""
TRANSFER_AGAIN_NS = 2 * SECOND
ANNOUNCEMENT_WAIT_NS = 5 * SECOND
GENERATIONS_SKIPPED_MAX = 1_000
"""How far an undo may go above the node list and any clock, so that a mistake cannot use up the range."""
RESIZING = "the cluster is being resized; finish or undo that first"


class ReplacementView(NamedTuple):
    """A running or waiting replacement, for display."""

    place: str
    incarnation: int
    node_id: int
    """0 while it waits."""
    stage: str
    """`waiting`, `joining` (its learner is being committed), `catching_up`, `swapping`, `completing`."""
    text: str
    operator: bool


class _Pending:
    """A join request and its expiry time."""

    __slots__ = ("generation", "request", "until_ns")

    def __init__(self, request: JoinRequest, generation: int, now_ns: int) -> None:
        self.request = request
        self.generation = generation
        self.until_ns = now_ns + REQUEST_VALID_NS


class Replacement:
    """The replacement state of one leader term. Call `step` or `step_idle` on every tick."""

    def __init__(self, domain_id: str, first_token: int, delta_ns: int, election_timeout_ns: int) -> None:
        self._domain_id = domain_id
        self._first_token = first_token
        self._delta_ns = delta_ns
        self._pending: dict[str, _Pending] = {}
        """At most one request per node name, in arrival order."""
        self._history = CommitHistory(election_timeout_ns)
        self._notified: set[int] = set()
        """Node ids of the learners that this leader has sent `JoinAccepted`."""
        self._connecting_until_ns = 0
        """Until then, the newest learner may report a link that is only being set up."""
        self._applied: dict[int, int] = {}
        """The highest applied index that each node id has reported."""
        self._completed = 0
        """The node id of the newest voter, once its replacement is complete."""
        self._transferred_ns: int | None = None

    # --- requests

    def join_requested(
        self, request: JoinRequest, view: ClusterView, now_ns: int, generation: int = 0, announced: str = ""
    ) -> JoinResponse | JoinAccepted:
        """Queue or refresh a join request from an installation of this generation, and return the response.

        `announced` is the id of the command that an operator has announced to this leader for the node, if any.
        """
        members = view.members
        record = members.by_incarnation(request.incarnation)
        if record is not None and view.configuration.is_voter(record.member):
            # The process left for a domain that did not form, and has forgotten its votes.
            return _response(
                request,
                JoinVerdict.DENIED,
                f"voter {record.member} has left; restart it to rejoin",
            )
        if record is not None:
            return self._accepted(record)
        if (denial := _unlisted(request, generation, view)) is not None:
            return _response(request, JoinVerdict.DENIED, denial)
        # An undo gives a host its listed installation back, but leaves the command in its state directory.
        spec = NodeSpec(request.place, request.client, request.peer, request.admin, generation)
        restored = view.nodes.generation > 0 and spec in view.nodes.nodes
        if request.operator and request.command_id in members.undone and not restored:
            return _response(
                request, JoinVerdict.UNDONE, f"the replacement of {request.place} was undone by an operator"
            )
        if request.command_id != announced and self._is_from_another_domain(request, generation, view):
            # It must exit, or it would obstruct the next bootstrap. But a new leader may yet get the announcement.
            verdict = (
                JoinVerdict.UNDONE if now_ns - view.since_ns >= ANNOUNCEMENT_WAIT_NS else JoinVerdict.DENIED
            )
            text = (
                "this replacement was prepared for an earlier domain;"
                f" run `ticketing node replace --node {request.place}` and start it again, or cancel it with --undo"
            )
            return _response(request, verdict, text)
        for other in members.records:
            if other.place != request.place and not {other.client, other.peer}.isdisjoint(
                (request.client, request.peer)
            ):
                return _response(request, JoinVerdict.DENIED, f"its addresses are those of {other.place}")
        pending = self._pending.get(request.place)
        if pending is not None and pending.request.incarnation != request.incarnation:
            if now_ns < pending.until_ns and not self._outranks(request, pending.request, view):
                return _response(
                    request,
                    JoinVerdict.WAITING,
                    f"two processes run as {request.place}; stop one",
                )
            del self._pending[request.place]
            pending = None
        if pending is None:
            pending = self._pending[request.place] = _Pending(request, generation, now_ns)
        pending.until_ns = now_ns + REQUEST_VALID_NS
        return _response(request, JoinVerdict.WAITING, self._waits_for(pending, view, now_ns))

    def _is_from_another_domain(self, request: JoinRequest, generation: int, view: ClusterView) -> bool:
        """Return whether a replacement that has not joined may have been undone without this domain's knowledge."""
        _, at, domain_id = request.command_id.rpartition("@")
        listed = view.nodes.find(request.place)
        return bool(at and listed and generation > listed.generation) and domain_id != self._domain_id

    def applied(self, node_id: int, applied_index: int) -> None:
        """Record a new voter's `JoinApplied`."""
        self._applied[node_id] = max(applied_index, self._applied.get(node_id, 0))
        while len(self._applied) > 16:
            del self._applied[next(iter(self._applied))]

    def undo(
        self, name: str, who: str, why: str, view: ClusterView, command_id: str = "", generation: int = 0
    ) -> ProposeChange | Refused:
        """Return the proposal that cancels a replacement before its swap.

        `command_id` selects a replacement whose process has not asked to join. With the `generation` of its
        installation, the proposal also makes a node list that excludes it, so that the undo outlives this domain.
        """
        who, why, configuration = who[:TEXT_MAX], why[:TEXT_MAX], view.configuration
        if not view.stable:
            return Refused("committing", "a membership change is being committed; retry in a moment")
        records = (view.members.find(learner) for learner in replacing_learners(view))
        learner = next((record for record in records if record is not None and record.place == name), None)
        pending = self._pending.get(name)
        if generation:
            if (refused := _cannot_exclude(name, generation, view)) is not None:
                return refused
            # The node's own restarted process may be joining meanwhile.
            learner = learner if learner is not None and learner.command_id else None
        if learner is not None:
            command_id, configuration = learner.command_id, without_learner(configuration, learner.member)
        elif pending is not None and pending.request.operator:
            command_id = self._pending.pop(name).request.command_id
        elif command_id in view.members.used and not generation:
            return Refused(
                "already_replaced", f"{name} was replaced by this command already; it cannot be undone"
            )
        elif command_id in view.members.undone and not generation:
            return Refused("already_undone", f"this command for {name} was undone already")
        elif not command_id and not generation:
            rejoins = f"{name} is rejoining by itself; stop its process instead"
            return Refused("nothing_to_undo", f"{name} is not being replaced" if pending is None else rejoins)
        node_id = 0 if learner is None else learner.node_id
        change = MembersChange("undo", name, node_id, command_id=command_id, who=who, why=why)
        if generation:
            nodes = NodeList(generation + 1, view.current_nodes().nodes)
            change = ListChange("undo", name, node_id, command_id=command_id, who=who, why=why, nodes=nodes)
        action = AuditAction(Code.REPLACEMENT_UNDONE, name, who=who, why=why)
        audit = Audit(f"{name}: replacement {command_id} undone by {who}: {why}", action)
        return proposal(configuration, change, audit)

    def refusal(self, name: str, view: ClusterView, now_ns: int, command_id: str = "") -> Refused | None:
        """Return why an operator cannot start replacing this node now, or None. A running command can be repeated."""
        running = [(record.place, record.command_id) for record in view.members.records]
        running += [(each.request.place, each.request.command_id) for each in self._pending.values()]
        if command_id and (name, command_id) in running:
            return None
        if open_resize(view):
            return Refused("resizing", f"one change at a time: {RESIZING}")
        if (busy := self.busy(view, now_ns)) is not None:
            return Refused("busy", f"one change at a time: {busy}")
        pending = self._pending.get(name)
        if pending is not None and self._by_operator(pending.request, view):
            return Refused("other_replacement", f"another replacement of {name} is waiting; undo it first")
        old = view.members.voter_of(name, view.configuration)
        if old is None:
            return Refused("invalid", f"{name} has no voter to replace")
        missing = self._other_voter_missing(old.member, view, now_ns)
        return None if missing is None else Refused("node_down", missing)

    # --- decisions

    def step_idle(
        self, configuration: Configuration, newest_swap: int, commit_index: int, now_ns: int
    ) -> bool:
        """Do the work of `step` without a view and return True, unless a replacement is requested or in progress."""
        if self._pending or configuration.learners or newest_swap not in (0, self._completed):
            return False
        self._history.note(now_ns, commit_index)
        return True

    def step(self, view: ClusterView, now_ns: int) -> Action | None:
        """Return the next action, if any. A proposal repeats until the view shows its effect."""
        self._history.note(now_ns, view.commit_index)
        for name, pending in list(self._pending.items()):
            if pending.until_ns < now_ns or _unlisted(pending.request, pending.generation, view):
                del self._pending[name]
        # Raft finishes an open change by itself, under any leader.
        if not view.stable:
            return None
        if view.me not in view.configuration.voters:
            # A learner can win an election if its log is the longest. It cannot judge its own promotion.
            return self._transfer(f"{view.name_of(view.me)}: the leader is a learner", view, now_ns)
        for learner in view.configuration.learners:
            if (action := self._step_learner(learner, view, now_ns)) is not None:
                return action
        if replacing_learners(view):
            return None
        unfinished = self._unfinished(view, now_ns)
        if unfinished is not None:
            return self._complete(unfinished, view)
        return self._begin(view, now_ns) or self._step_resize(view, now_ns)

    def _step_learner(self, learner: Member, view: ClusterView, now_ns: int) -> Action | None:
        record = view.members.find(learner)
        assert record is not None, f"learner {learner} is committed without a record"
        if learner.node_id not in self._notified:
            self._notified &= {member.node_id for member in view.configuration.learners}
            self._notified.add(learner.node_id)
            self._connecting_until_ns = now_ns + LASTING_NS
            self._pending.pop(record.place, None)
            return SendAccepted(record.incarnation, self._accepted(record))
        name = record.place
        reason = self._reason_to_give_up(record, view, now_ns)
        if reason is not None:
            change = MembersChange("give_up", name, learner.node_id, why=reason)
            without = without_learner(view.configuration, learner)
            action = AuditAction(Code.LEARNER_REMOVED, name, why=reason)
            return proposal(without, change, Audit(f"{name}: learner {learner} removed: {reason}", action))
        if is_added(name, view) or self._swap_obstacle(record, view, now_ns) is not None:
            return None
        old = view.members.voter_of(name, view.configuration)
        assert old is not None, name
        if old.member == view.me:
            return self._transfer(f"{name}: the voter to replace is the leader", view, now_ns)
        change = MembersChange("swap", name, learner.node_id, command_id=record.command_id)
        if (nodes := _list_after_swap(record, view)) is not None:
            change = ListChange("swap", name, learner.node_id, command_id=record.command_id, nodes=nodes)
        joint = swapping(view.configuration, old.member, learner)
        event = f"{name}: {learner} has caught up and replaces {old.member}"
        return proposal(joint, change, Audit(event, AuditAction(Code.CAUGHT_UP, name)))

    def _begin(self, view: ClusterView, now_ns: int) -> Action | None:
        for pending in self._pending.values():
            if self._start_obstacle(pending.request, view, now_ns) is not None:
                continue
            request = pending.request
            old = view.members.voter_of(request.place, view.configuration)
            if old is not None and old.member == view.me:
                return self._transfer(f"{request.place}: the voter to replace is the leader", view, now_ns)
            record = request.record(view.members.next_node_id(view.configuration))
            change = MembersChange(
                "add", request.place, record.node_id, (record,), request.command_id, request.who, request.why
            )
            cause = f"operator's command {request.command_id}" if request.operator else "rejoin"
            purpose = (
                "for the resize"
                if old is None
                else f"to replace {old.member} ({cause}; {attribution(request.who, request.why)})"
            )
            return proposal(
                with_learner(view.configuration, record.member),
                change,
                Audit(
                    f"{request.place}: {record.member} at {request.peer} is added as a learner {purpose}",
                    AuditAction(Code.LEARNER_ADDED, request.place),
                ),
            )
        return None

    def _step_resize(self, view: ClusterView, now_ns: int) -> Action | None:
        resize = open_resize(view)
        if resize is None or self.resize_obstacle(resize, view, now_ns) is not None:
            return None
        voters = final_voters(resize, view)
        if view.me not in voters:
            return self._transfer(
                f"{view.name_of(view.me)}: the node to remove is the leader", view, now_ns, voters
            )
        action = AuditAction(Code.RESIZED, nodes=tuple(map(view.name_of, voters)))
        audit = Audit(f"resize: the voters become {view.names_of(voters)}", action)
        return proposal(
            moving_to(view.configuration, voters), ListChange("resize", "", 0, nodes=resize.target), audit
        )

    def _complete(self, record: MemberRecord, view: ClusterView) -> Done | None:
        member = record.member
        if member != view.me and self._applied.get(record.node_id, -1) < view.configuration_index:
            return None
        self._completed = record.node_id
        witnessed = record.node_id in self._notified
        event = f"{record.place}: replaced, {member} is its voter now"
        audit = Audit(event, AuditAction(Code.REPLACED, record.place))
        return Done(record.place, record.node_id, witnessed, audit)

    def _transfer(
        self, why: str, view: ClusterView, now_ns: int, among: tuple[Member, ...] = ()
    ) -> Transfer | None:
        if self._transferred_ns is not None and now_ns - self._transferred_ns < TRANSFER_AGAIN_NS:
            return None
        best = next((voter for voter in view.successors(now_ns) if not among or voter in among), None)
        if best is None:
            return None
        self._transferred_ns = now_ns
        name = view.name_of(best)
        action = AuditAction(Code.HANDOVER_FOR_CHANGE, name)
        return Transfer(best, Audit(f"{why}; transferring leadership to {name} first", action))

    def _has_to_lead(self, member: Member, view: ClusterView, now_ns: int) -> bool:
        """Return whether this member leads and has no successor.

        Its own replacement must then block nothing, because only another rejoin can supply a successor.
        """
        return member == view.me and not view.successors(now_ns)

    # --- obstacles

    def _outranks(self, request: JoinRequest, other: JoinRequest, view: ClusterView) -> bool:
        if open_resize(view):
            request, other = other, request  # A replacement waits for the resize, which may need the rejoin.
        return self._by_operator(request, view) and not self._by_operator(other, view)

    @staticmethod
    def _by_operator(request: JoinRequest, view: ClusterView) -> bool:
        return request.operator and request.command_id not in view.members.used

    def _unfinished(self, view: ClusterView, now_ns: int) -> MemberRecord | None:
        """Return the newest voter while it is alive and its replacement is not complete."""
        newest = view.members.newest_swap
        if newest in (0, self._completed):
            return None
        record = view.members.by_node_id(newest)
        if record is None or record.member not in view.configuration.voters:
            return None
        return record if view.alive(record.member, now_ns) else None

    def _reason_to_give_up(self, record: MemberRecord, view: ClusterView, now_ns: int) -> str | None:
        learner, name = record.member, record.place
        peer = view.peers.get(learner)
        if peer is None:
            return None
        silent_ns = now_ns - peer.heard_ns
        if peer.given_up:
            return "it fell behind the retained log"
        if silent_ns >= LEARNER_SILENT_NS:
            return f"it did not respond for {LEARNER_SILENT_NS // SECOND} s"
        if name in self._pending and view.gone(learner, now_ns):
            return "its process exited and a new one wants to join"
        if peer.generation is not None and view.nodes.retires(name, peer.generation, 0):
            return "the node list excludes its installation"
        old = view.members.voter_of(name, view.configuration)
        if old is None:
            return None if is_added(name, view) else f"{name} has no voter to replace"
        alive = view.alive(old.member, now_ns)
        if alive and not record.command_id:
            return f"the old voter {old.member} is responding again"
        if alive or self._has_to_lead(old.member, view, now_ns):
            for other in view.not_alive(now_ns):
                other_name = view.name_of(other)
                if other_name in self._pending and view.gone(other, now_ns):
                    return f"{other_name} is not responding and must rejoin first"
        return None

    def _lag(self, member: Member, view: ClusterView, now_ns: int) -> str | None:
        """Return why a member does not count as caught up, or None."""
        peer = view.peers.get(member)
        lagged = self._history.lagged(now_ns)
        if peer is None or lagged is None:
            return "the leader observes it for one election timeout first"
        at_ns, index = lagged
        if not peer.linked:
            return "it does not respond"
        if peer.match < index or peer.answered_ns <= at_ns:
            return peer.progress or f"it is catching up: {peer.match} of {index}"
        return "the leader has no link to it" if peer.generation is None else None

    def resize_obstacle(self, resize: OpenResize, view: ClusterView, now_ns: int) -> str | None:
        """Return why the joint change of a resize cannot be proposed yet, or None."""
        voters = final_voters(resize, view)
        if absent := [name for name in resize.add if name not in map(view.name_of, voters)]:
            return f"waiting for {' and '.join(absent)} to start and join"
        for voter in voters:
            if voter in view.stopping or voter in view.leaving:
                return f"{view.name_of(voter)} is stopping"
            if voter != view.me and (lag := self._lag(voter, view, now_ns)) is not None:
                return f"{view.name_of(voter)}: {lag}"
        outgoing = [voter for voter in view.configuration.voters if voter not in voters]
        if not resize.planned and not all(view.gone(voter, now_ns) for voter in outgoing):
            # Without an operator's request, a mistake in one node's file must not remove live voters.
            return f"the node list lacks {view.names_of(outgoing)}, which may still be running"
        return self._weakening(voters, view, now_ns) if resize.planned else None

    def _weakening(self, voters: tuple[Member, ...], view: ClusterView, now_ns: int) -> str | None:
        """Return why the cluster could lose fewer nodes with these voters, or None."""
        causes = view.weakening_causes(voters, now_ns)
        if not causes:
            return None
        if now_ns < self._connecting_until_ns:
            return "the leader checks the new links first"
        return f"the change would lower the redundancy, because {problems(causes)}; {repairs(causes)}"

    def _swap_obstacle(self, record: MemberRecord, view: ClusterView, now_ns: int) -> str | None:
        """Return why a learner cannot be promoted yet, or None."""
        lag = self._lag(record.member, view, now_ns)
        if lag is not None or is_added(record.place, view):
            return lag
        old = view.members.voter_of(record.place, view.configuration)
        if old is None:
            return f"{record.place} has no voter"
        if not record.command_id and not view.gone(old.member, now_ns):
            return f"a link to {old.member} is up: {view.describe(old.member, now_ns)}"
        missing = self._other_voter_missing(old.member, view, now_ns)
        if missing is not None or not view.alive(old.member, now_ns):
            return missing
        kept = (voter for voter in view.configuration.voters if voter != old.member)
        return self._weakening((*kept, record.member), view, now_ns)

    @staticmethod
    def _other_voter_missing(old: Member, view: ClusterView, now_ns: int) -> str | None:
        """Enforce that while any voter is missing, only a missing voter may be replaced."""
        missing = [voter for voter in view.not_alive(now_ns) if voter != old]
        if not missing or view.silent(old, now_ns):
            return None
        return f"{view.names_of(missing)} is not responding; start or replace it first"

    def _start_obstacle(self, request: JoinRequest, view: ClusterView, now_ns: int) -> str | None:
        resize = open_resize(view)
        if resize is not None and request.place in resize.add:
            if request.place in map(view.name_of, view.configuration.learners):
                return f"an earlier process of {request.place} is still a learner"
            missing_voters = view.not_alive(now_ns)
            return f"{view.names_of(missing_voters)} must rejoin first" if missing_voters else None
        old = view.members.voter_of(request.place, view.configuration)
        if old is None:
            return f"{request.place} has no voter to replace"
        if self._by_operator(request, view):
            if resize is not None and resize.planned:
                return f"one change at a time: {RESIZING}"
            missing = self._other_voter_missing(old.member, view, now_ns)
            if missing is None and self._has_to_lead(old.member, view, now_ns):
                return f"the current voter {old.member} leads, and no other voter can take over now"
            return missing
        if view.gone(old.member, now_ns):
            return None
        return (
            f"the current voter {old.member} may still be running: {view.describe(old.member, now_ns)} "
            f"(it is replaced when it has no link and has been silent for {SILENT_NS // SECOND} s)"
        )

    def _waits_for(self, pending: _Pending, view: ClusterView, now_ns: int) -> str:
        request = pending.request
        busy = self.busy(view, now_ns)
        own = next((m for m in view.configuration.learners if m.incarnation == request.incarnation), None)
        if own is not None:
            return f"it is being added as {own}"
        obstacle = self._start_obstacle(request, view, now_ns)
        if obstacle is not None:
            return obstacle
        if busy is not None:
            return f"one change at a time: {busy}"
        for name, other in self._pending.items():
            if other is pending:
                break
            if self._start_obstacle(other.request, view, now_ns) is None:
                return f"{name} joins first"
        return "this node joins next"

    def busy(self, view: ClusterView, now_ns: int) -> str | None:
        """Describe the change in progress, or return None."""
        if not view.ready:
            return "the leader was just elected"
        configuration = view.configuration
        if configuration.joint:
            swaps = len(configuration.voters) == len(configuration.outgoing)
            return "a voter is being swapped" if swaps else "a resize is being committed"
        if not view.committed:
            return "a membership change is being committed"
        if replacing := replacing_learners(view):
            return f"{view.name_of(replacing[0])} is being replaced"
        unfinished = self._unfinished(view, now_ns)
        if unfinished is None:
            return None
        if unfinished.member == view.me:
            return None
        if self._applied.get(unfinished.node_id, -1) >= view.configuration_index:
            return None
        return f"the new voter of {unfinished.place} has not applied its configuration yet"

    def stop_obstacle(self, view: ClusterView, now_ns: int) -> str | None:
        """Return the change that blocks all stops, or None.

        The leader's own replacement does not count while it has no successor. Otherwise it would deadlock with the
        voters that want to stop.
        """
        if view.stable and (replacing := replacing_learners(view)):
            waits = view.name_of(replacing[0]) == view.name_of(view.me)
            if waits and not view.successors(now_ns):
                return None
        return self.busy(view, now_ns)

    # --- reports

    def views(self, view: ClusterView, now_ns: int) -> list[ReplacementView]:
        """Return the processes that are joining, then the waiting ones in order."""
        views = [found for found in self._views_under_way(view, now_ns) if found is not None]
        under_way = {found.incarnation for found in views}
        for pending in self._pending.values():
            request = pending.request
            if request.incarnation in under_way:
                continue
            text = self._waits_for(pending, view, now_ns)
            views.append(
                ReplacementView(
                    request.place, request.incarnation, 0, "waiting", text, self._by_operator(request, view)
                )
            )
        return views

    def _views_under_way(self, view: ClusterView, now_ns: int) -> Iterator[ReplacementView | None]:
        configuration = view.configuration
        for voter in configuration.voters if configuration.joint else ():
            if voter not in configuration.outgoing:
                text = "waiting for the old and new majorities to commit the change"
                yield _view(view.members.find(voter), "swapping", text)
        for learner in configuration.learners:
            if (record := view.members.find(learner)) is not None:
                yield _view(record, "catching_up", self._swap_obstacle(record, view, now_ns) or "caught up")
                continue
            for pending in self._pending.values():
                if pending.request.incarnation == learner.incarnation:
                    yield _view(pending.request.record(learner.node_id), "joining", "being added")
        if not configuration.joint and not replacing_learners(view):
            yield _view(
                self._unfinished(view, now_ns), "completing", "waiting for the new voter to apply the change"
            )

    def _accepted(self, record: MemberRecord) -> JoinAccepted:
        return JoinAccepted(
            record.incarnation,
            record.place,
            record.node_id,
            self._domain_id,
            self._first_token,
            self._delta_ns,
        )


def _unlisted(request: JoinRequest, generation: int, view: ClusterView) -> str | None:
    """Return why neither the node list nor a resize admits this installation, or None."""
    name, resize = request.place, open_resize(view)
    if resize is not None and name in resize.add:
        spec = NodeSpec(name, request.client, request.peer, request.admin, generation)
        return (
            None if spec == resize.target.find(name) else f"the resize expects another installation of {name}"
        )
    if name not in view.nodes.names:
        return f"{name} is not a node of this cluster"
    retired = view.nodes.retires(name, generation, 0)
    return f"this installation of {name} was replaced or abandoned" if retired else None


def _cannot_exclude(name: str, generation: int, view: ClusterView) -> Refused | None:
    """Return why the node list cannot move past a node's installation of this generation, or None."""
    listed, voter = view.nodes.find(name), view.members.voter_of(name, view.configuration)
    peer = None if voter is None else view.peers.get(voter.member)
    # A replacement that became an initial voter votes a moment before the list has it.
    if (listed and listed.generation == generation) or (peer and peer.generation == generation):
        return Refused(
            "already_replaced", f"the new {name} already votes, so its replacement cannot be undone"
        )
    if generation < view.nodes.generation:
        return Refused("already_undone", f"this replacement of {name} was undone already")
    if generation > max(view.nodes.generation, CLOCK_GENERATION_MAX) + GENERATIONS_SKIPPED_MAX:
        text = f"generation {generation} is too far above the node list's, which is {view.nodes.generation}"
        return Refused("invalid", text)
    return Refused("resizing", RESIZING) if open_resize(view) else None


def _list_after_swap(learner: MemberRecord, view: ClusterView) -> NodeList | None:
    """Return the list that retires the learner's predecessor, or None if it is the same installation."""
    nodes, generation = view.current_nodes(), view.peers[learner.member].generation or 0
    listed = nodes.find(learner.place)
    if listed is None or generation <= listed.generation:
        return None
    new = NodeSpec(learner.place, learner.client, learner.peer, learner.admin, generation)
    specs = tuple(new if spec is listed else spec for spec in nodes.nodes)
    return NodeList(max(nodes.generation + 1, generation), specs)


def not_leading(request: JoinRequest, leader: MemberRecord | None) -> JoinResponse:
    """Return a non-leader's response to a join request."""
    if leader is None:
        return JoinResponse(request.incarnation, JoinVerdict.NOT_LEADING, "this node knows no leader")
    text = f"{leader.place} leads, at {leader.peer}"
    return JoinResponse(request.incarnation, JoinVerdict.NOT_LEADING, text, leader.place, leader.peer)


def _response(request: JoinRequest, verdict: JoinVerdict, text: str) -> JoinResponse:
    return JoinResponse(request.incarnation, verdict, text[:LONG_TEXT_MAX], "")


def _view(record: MemberRecord | None, stage: str, text: str) -> ReplacementView | None:
    if record is None:
        return None
    return ReplacementView(
        record.place, record.incarnation, record.node_id, stage, text, bool(record.command_id)
    )
