"""A process without membership asks for its place (spec 9, Rejoin): the asking side.

It asks the configured places in turn until one that leads answers, then that one every second, until it is
taken in; what each has said is kept for whoever looks at it. A leader whose place has moved since this process
was configured is dialled where a member says that it is. Nothing is given up: a process that waits costs nothing.
"""

from __future__ import annotations

from typing import NamedTuple

from ticketing.node.membership.messages import (
    TEXT_MAX,
    JoinAccepted,
    JoinApplied,
    JoinRequest,
    JoinResponse,
    Verdict,
)
from ticketing.node.settings import NodeSettings, NodeSpec, OperatorCommand
from ticketing.node.state.members import Members
from ticketing.raft.types import Member
from ticketing.units import MS, SECOND

ASK_EVERY_NS = 1 * SECOND
NEXT_NODE_NS = 200 * MS
"""How soon the next place is asked after one has answered that it does not lead."""
DENIED_AGAIN_NS = 5 * SECOND
REPORT_EVERY_NS = 1 * SECOND

REMOVED = 12
"""Exit status of a process that is not to be started again (command line: exit codes)."""
START_AGAIN = 13
"""Exit status of a process that an operator told to stop for a new one to take its place: what supervises it starts
that, though it stopped in good order.
"""
FAILED = 1


class SendRequest(NamedTuple):
    """Send this to the process at that place."""

    place: str
    message: JoinRequest


class LeaderAt(NamedTuple):
    """Dial the leader of that place there, too. It has to prove itself as any peer does: with the peer secret, and
    with TLS by a certificate for the host that is dialled.
    """

    place: str
    address: str


class Stop(NamedTuple):
    """End the process."""

    status: int
    reason: str


class ContactView(NamedTuple):
    """One place as the asking process sees it, for status and log."""

    place: str
    address: str
    linked: bool
    said: str
    """What it said last, or why it could not be asked; empty before the first time."""


class _Contact:
    """One place that is asked."""

    __slots__ = ("address", "links", "name", "said")

    def __init__(self, spec: NodeSpec) -> None:
        self.name = spec.name
        self.address = spec.peer
        """Where it is to be reached, as far as is known."""
        self.links: set[int] = set()
        """Incarnations of its processes to which a link is up: a former one may still live at another address."""
        self.said = ""


def start_refusal(settings: NodeSettings) -> str | None:
    """Why a process that may not rejoin (`--no-rejoin`) does not start, None where it may start."""
    if settings.rejoin or settings.standalone or not settings.earlier_domain:
        return None
    return (
        f"{settings.place} has been part of domain {settings.earlier_domain} and is told not to rejoin: start it "
        f"with `ticketing node start` without --no-rejoin to take its place again under a new NodeId, or fill the "
        f"place from elsewhere with `ticketing node replace --node {settings.place}`"
    )


class Rejoin:
    """Made by a process without membership that `asks`; dropped when it is a member."""

    def __init__(self, settings: NodeSettings, incarnation: int, now_ns: int) -> None:
        command = settings.operator_command or OperatorCommand(command_id="")
        own = next(spec for spec in settings.places if spec.name == settings.place)
        self._message = JoinRequest(
            own.name,
            incarnation,
            own.client,
            own.peer,
            own.admin,
            command.command_id[:64],
            command.who[:TEXT_MAX],
            (command.why or ("started again" if settings.earlier_domain else "started without record"))[
                :TEXT_MAX
            ],
        )
        self._earlier_formed_token = settings.earlier_formed_token
        self._contacts = {spec.name: _Contact(spec) for spec in settings.places if spec.name != own.name}
        self._order = list(self._contacts)
        self._position = 0
        self._leader = ""
        """The place that is asked while it answers: it leads, or is said to."""
        self._named = ""
        """The place that was named as the leader's and to which no link was up then."""
        self._unanswered = ""
        """The place asked last, until it answers."""
        self._next_ns = now_ns

    def linked(self, name: str, incarnation: int, now_ns: int) -> None:
        """A link to a process of a place came up."""
        contact = self._contacts.get(name)
        if contact is None:
            return
        contact.links.add(incarnation)
        if name == self._named:
            self._named = ""
            self._leader = name
            self._next_ns = now_ns

    def unlinked(self, name: str, incarnation: int, now_ns: int) -> None:
        """The link to a process of a place is over."""
        contact = self._contacts.get(name)
        if contact is None:
            return
        contact.links.discard(incarnation)
        if not contact.links:
            self._down(contact, "no link", now_ns)

    def link_refused(self, name: str, text: str, now_ns: int) -> None:
        """A link to a place was refused in its handshake."""
        contact = self._contacts.get(name)
        if contact is not None and not contact.links:
            self._down(contact, text, now_ns)

    def _down(self, contact: _Contact, text: str, now_ns: int) -> None:
        contact.said = text
        if contact.name == self._leader:
            self._leader = ""
            self._next_ns = min(self._next_ns, now_ns + NEXT_NODE_NS)

    def step(self, now_ns: int) -> SendRequest | None:
        """Whom to ask now, if anybody; to be called at every tick."""
        if now_ns < self._next_ns:
            return None
        if self._unanswered == self._leader:
            self._leader = ""  # a leader that says nothing leads no more
        name = self._leader or self._next_linked()
        if not name:
            return None
        self._unanswered = name
        self._next_ns = now_ns + ASK_EVERY_NS
        return SendRequest(name, self._message)

    def _next_linked(self) -> str:
        for _ in self._order:
            name = self._order[self._position % len(self._order)]
            self._position += 1
            if self._contacts[name].links:
                return name
        return ""

    def receive(
        self, name: str, message: JoinResponse | JoinAccepted, now_ns: int
    ) -> JoinAccepted | Stop | LeaderAt | None:
        """A place answers."""
        contact = self._contacts.get(name)
        if contact is None or message.incarnation != self._message.incarnation:
            return None
        if name == self._unanswered:
            self._unanswered = ""
        if isinstance(message, JoinAccepted):
            return self._accepted(contact, message)
        contact.said = f"{message.verdict}: {message.text}"
        match message.verdict:
            case Verdict.UNDONE:
                return Stop(REMOVED, message.text)
            case Verdict.WAITING:
                self._leader = name
            case Verdict.DENIED:
                self._leader = name
                self._next_ns = now_ns + DENIED_AGAIN_NS
            case Verdict.NOT_LEADING:
                return self._follow_hint(message, now_ns)
        return None

    def _follow_hint(self, message: JoinResponse, now_ns: int) -> LeaderAt | None:
        """Somebody who does not lead answers; it may know who does, and where."""
        self._leader = self._named = ""
        self._next_ns = min(self._next_ns, now_ns + NEXT_NODE_NS)
        named = self._contacts.get(message.leader)
        if named is None:
            return None
        if message.leader_peer not in ("", named.address):
            # Whoever is at the former address, if anybody, is not the leader.
            named.address = message.leader_peer
            self._named = message.leader
            return LeaderAt(message.leader, message.leader_peer)
        if named.links:
            self._leader = message.leader
        else:
            self._named = message.leader
        return None

    def _accepted(self, contact: _Contact, message: JoinAccepted) -> JoinAccepted | None:
        if message.place != self._message.place:
            return None
        if message.first_token < self._earlier_formed_token:
            # Tokens must only rise: whoever leads an older domain has been overtaken and does not know it.
            contact.said = (
                f"its domain {message.first_token}.{message.domain_id} is older than the one recorded here"
            )
            self._leader = ""
            return None
        contact.said = f"taken in as {message.node_id}"
        return message

    def views(self) -> list[ContactView]:
        """What was asked and what was said, in configured order."""
        return [
            ContactView(name, contact.address, bool(contact.links), contact.said)
            for name, contact in self._contacts.items()
        ]


def removed(why: str, *, voted: bool) -> Stop:
    """What a member does that is told of its removal. `voted`: it was a voter in some configuration of its
    own log.

    One that never was (a learner given up) has lost nothing but its number: it ends as failed, so that
    whatever supervises it starts it anew, and the new process asks again.
    """
    if voted:
        return Stop(REMOVED, f"removed from the cluster: {why}")
    return Stop(FAILED, f"given up before it became a voter: {why}; a new start asks again")


class AppliedReport:
    """The newest voter tells whoever leads that it has applied its configuration: only then is its
    replacement over.

    It is said again every second, for as long as it is the newest: a later leader may not know of it.
    """

    def __init__(self) -> None:
        self._said: tuple[Member, int] | None = None
        self._again_ns = 0

    def due(
        self,
        now_ns: int,
        me: Member,
        leader: Member | None,
        members: Members,
        configuration_index: int,
        applied_index: int,
    ) -> JoinApplied | None:
        """The report to be sent to `leader` now. `configuration_index`: of the newest configuration applied
        here.

        What is said is how far this process has applied: whoever has the configuration from a snapshot knows
        it by that snapshot's index, which is above that of the entry.
        """
        if leader is None or leader == me or members.newest_swap != me.node_id:
            return None
        said = (leader, configuration_index)
        if said == self._said and now_ns < self._again_ns:
            return None
        self._said = said
        self._again_ns = now_ns + REPORT_EVERY_NS
        return JoinApplied(me.node_id, applied_index)
