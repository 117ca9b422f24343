"""The bootstrap role that proposes a domain and collects the responses.

The first configured node has it. For a recovery by a majority, every node does.
"""

from enum import IntEnum
from typing import NamedTuple

from ticketing.common.units import SECOND
from ticketing.server.node import incarnation as features
from ticketing.server.node.bootstrap.majority import Offers, Plan
from ticketing.server.node.bootstrap.messages import (
    BootstrapMessage,
    Decline,
    Formed,
    Offer,
    Promise,
    PromiseToRecover,
    Propose,
    ProposeDiscard,
    ProposeRecovery,
    Record,
    RecordAsOffered,
    Recorded,
)
from ticketing.server.node.bootstrap.recovery import required_wait_ns
from ticketing.server.node.bootstrap.state import LEADERLESS_NS, RESEND_NS, BootstrapState, Cause
from ticketing.server.node.peers.handshake import LinkPeer
from ticketing.server.node.state.initial import (
    FIRST_TOKEN_MAX,
    QUARANTINE_S,
    InitialState,
    first_token,
    initial_members,
    new_domain_id,
    permit_is_fresh,
)
from ticketing.server.node.state_files import bounds_agree

REQUEST_NS = 600 * SECOND
"""A blocked `form` request expires after this time, because the operator's confirmation may be outdated."""
_PROPOSALS: dict[Cause, type[Propose]] = {Cause.RECOVERY: ProposeRecovery, Cause.DISCARD: ProposeDiscard}


class Stage(IntEnum):
    """A node's progress in an attempt."""

    ASKED = 0
    PROMISED = 1
    RECORDED = 2


class Attempt:
    """One proposal. Its `state` is fixed once all nodes have promised."""

    __slots__ = (
        "cause",
        "declined",
        "domain_id",
        "offers",
        "promises",
        "sent",
        "stages",
        "state",
        "until_ns",
    )

    def __init__(self, domain_id: str, places: list[str], cause: Cause) -> None:
        self.domain_id = domain_id
        self.cause = cause
        self.state: InitialState | None = None
        self.until_ns: int | None = None
        """When the operator's request expires."""
        self.stages = dict.fromkeys(places, Stage.ASKED)
        self.promises: dict[str, Promise] = {}
        self.offers: dict[str, Offer] = {}
        """The promises of a majority. An attempt never takes a later one, since its node may have helped a leader."""
        self.declined: dict[str, str] = {}
        self.sent: dict[str, int] = {}
        """When each node was last sent the message of its stage."""

    def move(self, name: str, stage: Stage) -> None:
        """Change a node's stage, so that its next message is sent at once."""
        self.stages[name] = stage
        self.sent.pop(name, None)

    def all_at(self, stage: Stage) -> bool:
        """Return whether every node has reached this stage."""
        return all(reached >= stage for reached in self.stages.values())


class FormRequest(NamedTuple):
    """An operator's `form`."""

    first: bool
    first_token: int
    since_ns: int
    cause: Cause = Cause.OPERATOR


class Proposer:
    """Runs one proposal at a time, so the domains of one process are strictly ordered."""

    def __init__(self, process: BootstrapState, offers: Offers | None = None) -> None:
        self._process = process
        self._offers = offers
        self._ready_ns: int | None = None
        """Since when a majority has been ready to recover."""
        self.attempt: Attempt | None = None
        self.request: FormRequest | None = None

    @property
    def _cause(self) -> Cause:
        return self._process.own_cause if self.request is None else self.request.cause

    def nodes_changed(self) -> None:
        """Void the promises, which were for another node list."""
        self._ask_again()

    def doubt_promise(self, name: str) -> None:
        """Ask again if a node has promised, because that may predate its part in a majority's proposal."""
        if self.attempt is not None and self.attempt.stages.get(name) == Stage.PROMISED:
            self._ask_again()

    def _ask_again(self) -> None:
        """Abandon the attempt, unless its initial state is fixed."""
        if self.attempt is not None and self.attempt.state is None:
            self.attempt = None

    def link_down(self, name: str) -> None:
        """Void a node's promise. A record stays valid."""
        attempt = self.attempt
        if attempt is not None and attempt.stages.get(name, Stage.RECORDED) != Stage.RECORDED:
            attempt.move(name, Stage.ASKED)
            attempt.declined.pop(name, None)

    def form(self, *, first: bool, first_token: int, now_ns: int, discard: bool = False) -> str | None:
        """Accept an operator's request, or return the reason for refusing it."""
        if not 0 <= first_token <= FIRST_TOKEN_MAX:
            return f"the first token must be between 0 and {FIRST_TOKEN_MAX}"
        if self._process.host.leader_alive() and not discard:
            return "this node's domain has a live leader, so no new domain is needed"
        self.request = FormRequest(first, first_token, now_ns, Cause.DISCARD if discard else Cause.OPERATOR)
        return None

    def give_up(self) -> None:
        """Abandon the attempt and the request, unless the request is meant to replace a running domain."""
        self.attempt = None
        if self._cause is not Cause.DISCARD:
            self.request = None

    def waiting_for(self) -> list[str]:
        """Return the known obstacles, each as `node: reason`."""
        process, attempt = self._process, self.attempt
        if attempt is not None and attempt.state is not None:
            return [
                f"{name}: {attempt.declined.get(name, 'has not recorded the initial state yet')}"
                for name, stage in attempt.stages.items()
                if stage != Stage.RECORDED
            ]
        cause = self._cause
        if process.member and (
            cause is Cause.PERMIT or (cause is Cause.RECOVERY and process.host.leader_alive())
        ):
            return []
        missing = process.obstacles(cause)
        if attempt is not None:
            missing += [f"{name}: {reason}" for name, reason in attempt.declined.items()]
        return missing

    def receive(self, peer: LinkPeer, message: BootstrapMessage, now_ns: int) -> None:
        """Handle an acceptor's response."""
        process, attempt = self._process, self.attempt
        name = peer.place
        if isinstance(message, Propose | Record | Formed | Offer):
            return  # These are no responses.
        if attempt is None or message.domain_id != attempt.domain_id or name not in attempt.stages:
            recorded = process.recorded
            if (
                isinstance(message, Recorded)
                and process.formed
                and recorded is not None
                and message.domain_id == recorded.domain_id
            ):
                process.send(peer, Formed(recorded.domain_id))
        elif isinstance(message, Promise):
            if message.proposer == process.incarnation and attempt.stages[name] == Stage.ASKED:
                attempt.promises[name] = message
                attempt.declined.pop(name, None)
                attempt.move(name, Stage.PROMISED)
        elif isinstance(message, Decline):
            if attempt.stages[name] != Stage.RECORDED:
                attempt.move(name, Stage.ASKED)
                attempt.declined[name] = message.reason
                attempt.sent[name] = now_ns
        elif attempt.state is not None and attempt.state.member(name).incarnation == peer.facts.incarnation:
            attempt.declined.pop(name, None)
            attempt.move(name, Stage.RECORDED)

    def step(self, now_ns: int) -> None:
        """Start, continue or abandon an attempt."""
        self._expire_request(now_ns)
        if self._offers is not None:
            self._step_majority(self._offers, now_ns)
        cause, attempt = self._cause, self.attempt
        if attempt is not None and attempt.offers and self._process.leaderless_ns >= LEADERLESS_NS:
            attempt = None  # It must not stand in the way of a recovery by all nodes.
        if attempt is not None and attempt.until_ns is not None and now_ns > attempt.until_ns:
            attempt = None
            self._process.note(
                f"abandoned a half-formed domain after {REQUEST_NS // SECOND} s; run `ticketing form` again"
            )
        if (
            attempt is not None
            and attempt.state is None
            and (attempt.cause is not cause or self._process.obstacles(cause))
        ):
            attempt = None
        # An operator's request replaces a half-formed domain only when it can start.
        replaceable = attempt is None or (attempt.state is not None and cause.by_operator)
        settings = self._process.settings
        if replaceable and settings.place == settings.names[0] and not self._process.obstacles(cause):
            domain_id = new_domain_id(self._process.host.random_bytes)
            attempt = Attempt(domain_id, self._process.others, cause)
        self.attempt = attempt
        if attempt is not None:
            self._drive(attempt, now_ns)

    def _step_majority(self, offers: Offers, now_ns: int) -> None:
        """Propose a recovery by a majority when it is this node's turn."""
        process, own = self._process, self._process.settings.place
        if self.attempt is not None and self.attempt.state not in (None, process.recorded):
            self.attempt = None  # This node has recorded another node's proposal since.
        plan = None if process.host.leader_alive() else offers.survey(now_ns)[0]
        if (
            plan is None
            or plan.remaining_ns
            or own not in plan.participants
            or offers.rival_under_way(now_ns)
        ):
            self._ready_ns = None
        else:
            self._ready_ns = now_ns if self._ready_ns is None else self._ready_ns
            if now_ns - self._ready_ns >= offers.turn_ns(own):
                self._propose_for_majority(plan)

    def _propose_for_majority(self, plan: Plan) -> None:
        process, settings, offers = self._process, self._process.settings, plan.participants
        floor = max(settings.first_token_floor, 0 if self.request is None else self.request.first_token)
        token = first_token(process.wall_ms, plan.mark, floor)
        if token is None or token > FIRST_TOKEN_MAX:
            return
        # An absent node gets a voter that no process has, so that majorities keep their size until it rejoins.
        incarnations = {
            name: features.in_directory(features.new_incarnation(process.host.random_bytes(8)), directory)
            for name, directory in plan.roster.items()
        } | {name: offer.incarnation for name, offer in offers.items()}
        others = [name for name in offers if name != settings.place]
        self.attempt = Attempt(new_domain_id(process.host.random_bytes), others, Cause.MAJORITY)
        self.attempt.offers = offers
        process.note(f"recovering with {', '.join(offers)}: every lease of the old domain has expired")
        self._record(self.attempt, token, incarnations, serves_at_once=True)

    def _expire_request(self, now_ns: int) -> None:
        if self.request is None:
            return
        if self._process.host.leader_alive() and self.request.cause is Cause.OPERATOR:
            self.request = None
            self._process.note("cancelled `ticketing form` because this node's domain has a live leader")
        elif now_ns - self.request.since_ns > REQUEST_NS:
            missing = "; ".join(self.waiting_for())
            self.request = None
            self._process.note(
                f"`ticketing form` expired after {REQUEST_NS // SECOND} s, waiting for {missing}"
            )

    def _drive(self, attempt: Attempt, now_ns: int) -> None:
        process, state = self._process, attempt.state
        for name, stage in list(attempt.stages.items()):
            peer = process.peer(name)
            if peer is None or stage == Stage.RECORDED:
                continue
            if state is not None and peer.facts.incarnation != state.member(name).incarnation:
                self.attempt = None
                next_step = "trying again" if process.recovered else "run `ticketing form`"
                process.note(
                    f"domain {state.domain} cannot be completed: {name} restarted before recording it; {next_step}"
                )
                return
            self._send_next(attempt, peer, stage, now_ns)
        if state is None:
            if not attempt.all_at(Stage.PROMISED):
                return
            if attempt.cause is Cause.RECOVERY and (objection := self._objection(attempt, now_ns)):
                for name in attempt.stages:
                    attempt.move(name, Stage.ASKED)
                    attempt.sent[name] = now_ns
                attempt.declined["all nodes"] = objection
            else:
                attempt.declined.clear()
                self._record_initial_state(attempt)
        elif not process.storing and attempt.all_at(Stage.RECORDED):
            self.attempt = None
            self.request = None
            process.become_formed()
            for peer in process.peers():
                process.send(peer, Formed(state.domain_id))

    def _objection(self, attempt: Attempt, now_ns: int) -> str:
        """Return why all nodes should not recover on these promises, or "". The proposer then asks for new ones."""
        host = self._process.host
        promises = [promise for promise in attempt.promises.values() if isinstance(promise, PromiseToRecover)]
        bounds = [bound for bound in (host.lease_bound(), *(promise.bound for promise in promises)) if bound]
        if len(bounds) <= len(attempt.stages) or not bounds_agree(bounds):
            return (
                "their state directories do not show one complete membership, so recovery needs an operator"
            )
        survivors = bool(host.domain()) + sum(promise.survivor for promise in promises)
        # A learner survives without a vote, and a joint configuration needs two majorities.
        electable = host.electable() or any(promise.survivor and promise.electable for promise in promises)
        if electable and 2 * survivors > len(bounds):
            return "a majority still has the locks and can elect a leader"
        if self._offers is not None and self._offers.is_sooner_than(required_wait_ns(bounds), now_ns):
            return "a majority will recover sooner"
        return ""

    def _send_next(self, attempt: Attempt, peer: LinkPeer, stage: Stage, now_ns: int) -> None:
        """Send the message for a node's stage, unless it was sent recently."""
        sent_ns = attempt.sent.get(peer.place)
        if sent_ns is not None and now_ns - sent_ns < RESEND_NS:
            return
        if stage == Stage.ASKED and not attempt.offers:
            settings = self._process.settings
            permit = settings.permit if attempt.cause is Cause.PERMIT else ""
            message: BootstrapMessage = _PROPOSALS.get(attempt.cause, Propose)(
                attempt.domain_id,
                attempt.cause.by_operator,
                permit,
                settings.cluster,
                settings.delta_ns,
            )
        elif attempt.state is not None and not self._process.storing:
            offer = attempt.offers.get(peer.place)
            message = (
                Record(attempt.state) if offer is None else RecordAsOffered(attempt.state, offer.since_ns)
            )
        else:
            return
        attempt.sent[peer.place] = now_ns
        self._process.send(peer, message)

    def _record_initial_state(self, attempt: Attempt) -> None:
        """Build the initial state, and record it here before any other node does."""
        process, settings, request = self._process, self._process.settings, self.request
        assert (request is not None) == attempt.cause.by_operator
        incarnations = {peer.place: peer.facts.incarnation for peer in process.peers()}
        incarnations[settings.place] = process.incarnation
        marks = (promise.mark for promise in attempt.promises.values())
        floor = max(settings.first_token_floor, request.first_token if request is not None else 0)
        token = first_token(process.wall_ms, max(process.mark, *marks), floor)
        if token is None:
            return
        if token > FIRST_TOKEN_MAX:
            self.attempt = None
            self.request = None
            process.note(f"no domain can be formed: its first token {token} would be above {FIRST_TOKEN_MAX}")
            return
        if request is not None:
            serves_at_once = request.first
        elif attempt.cause is Cause.RECOVERY:
            serves_at_once = False
            process.note(
                "recovering automatically: every member's state proves that the old domain has ended"
            )
        else:
            fresh = permit_is_fresh(settings.permit_made_ms, process.wall_ms)
            serves_at_once = fresh and all(promise.permit_fresh for promise in attempt.promises.values())
        attempt.until_ns = request.since_ns + REQUEST_NS if request is not None else None
        self._record(attempt, token, incarnations, serves_at_once=serves_at_once)

    def _record(
        self, attempt: Attempt, token: int, incarnations: dict[str, int], *, serves_at_once: bool
    ) -> None:
        process, settings = self._process, self._process.settings
        attempt.state = InitialState(
            domain_id=attempt.domain_id,
            first_token=token,
            members=initial_members(settings, incarnations),
            delta_ns=settings.delta_ns,
            quarantine_s=0 if serves_at_once else QUARANTINE_S,
            permit=settings.permit if attempt.cause is Cause.PERMIT else "",
            cluster=settings.cluster,
            formed_wall_ms=process.wall_ms,
        )
        self.request = None
        process.record(attempt.state, attempt.cause, settings.place)
