"""Decide where and when a non-member sends its join requests.

The process tries the configured nodes in rotation until it finds the leader, then asks the leader every second. It
follows hints to a leader that has moved, and it never gives up.
"""

from typing import NamedTuple

from ticketing.common.units import MS, SECOND
from ticketing.server.node.membership.messages import (
    TEXT_MAX,
    JoinAccepted,
    JoinApplied,
    JoinRequest,
    JoinResponse,
    JoinVerdict,
)
from ticketing.server.node.settings import NodeSettings, NodeSpec, OperatorCommand
from ticketing.server.node.state.members import Members
from ticketing.server.raft.types import Member

ASK_EVERY_NS = 1 * SECOND
NEXT_NODE_NS = 200 * MS
"""The delay before trying another node after a non-leader has responded."""
DENIED_AGAIN_NS = 5 * SECOND
REPORT_EVERY_NS = 1 * SECOND

REMOVED = 12
"""The exit status of a process that must not be restarted."""
START_AGAIN = 13
"""The exit status of a clean stop after which the supervisor should start a new process."""
START_OVER = -1
"""Not an exit status: the shell continues with a new `Node`, which has no saved state."""
FAILED = 1


class SendRequest(NamedTuple):
    """Send this request to the named node."""

    place: str
    message: JoinRequest


class LeaderAt(NamedTuple):
    """Also dial the leader at this address. It must authenticate like any other peer."""

    place: str
    address: str


class Stop(NamedTuple):
    """Exit the process."""

    status: int
    reason: str


class ContactView(NamedTuple):
    """One entry of `membership.asked` in the status."""

    place: str
    address: str
    linked: bool
    said: str
    """The node's last response or link error, or ""."""


class _Contact:
    __slots__ = ("address", "links", "name", "said")

    def __init__(self, spec: NodeSpec) -> None:
        self.name = spec.name
        self.address = spec.peer
        self.links: set[int] = set()
        """Incarnations of the node's linked processes. An old one may still run at another address."""
        self.said = ""


def start_refusal(settings: NodeSettings) -> str | None:
    """Return why a process with `--no-rejoin` must not start, or None."""
    if settings.rejoin or settings.standalone or not settings.earlier_domain:
        return None
    return (
        f"{settings.place} was a member of domain {settings.earlier_domain}, and --no-rejoin is set. "
        "Run `ticketing node start` without it to rejoin, "
        f"or replace the node with `ticketing node replace --node {settings.place}`"
    )


class Rejoin:
    """The join attempts of one non-member."""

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
            (
                command.why
                or ("started again" if settings.earlier_domain else "started with an empty state directory")
            )[:TEXT_MAX],
        )
        self._earlier_formed_token = settings.earlier_formed_token
        self._contacts = {spec.name: _Contact(spec) for spec in settings.places if spec.name != own.name}
        self._order = list(self._contacts)
        self._position = 0
        self._leader = ""
        """The presumed leader, which gets all requests while it responds."""
        self._named = ""
        """A hinted leader to which there is no link yet."""
        self._unanswered = ""
        """The node that was asked last, until it responds."""
        self._next_ns = now_ns

    def linked(self, name: str, incarnation: int, now_ns: int) -> None:
        """Handle a new link."""
        contact = self._contacts.get(name)
        if contact is None:
            return
        contact.links.add(incarnation)
        if name == self._named:
            self._named = ""
            self._leader = name
            self._next_ns = now_ns

    def unlinked(self, name: str, incarnation: int, now_ns: int) -> None:
        """Handle a closed link."""
        contact = self._contacts.get(name)
        if contact is None:
            return
        contact.links.discard(incarnation)
        if not contact.links:
            self._down(contact, "no link", now_ns)

    def link_refused(self, name: str, text: str, now_ns: int) -> None:
        """Handle a failed handshake."""
        contact = self._contacts.get(name)
        if contact is not None and not contact.links:
            self._down(contact, text, now_ns)

    def _down(self, contact: _Contact, text: str, now_ns: int) -> None:
        contact.said = text
        if contact.name == self._leader:
            self._leader = ""
            self._next_ns = min(self._next_ns, now_ns + NEXT_NODE_NS)

    def step(self, now_ns: int) -> SendRequest | None:
        """Return the request to send now, if any. Call this on every tick."""
        if now_ns < self._next_ns:
            return None
        if self._unanswered == self._leader:
            self._leader = ""  # It did not respond, so try another node.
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
        """Handle a response, and return what the caller must act on."""
        contact = self._contacts.get(name)
        if contact is None or message.incarnation != self._message.incarnation:
            return None
        if name == self._unanswered:
            self._unanswered = ""
        if isinstance(message, JoinAccepted):
            return self._accepted(contact, message)
        contact.said = f"{message.verdict}: {message.text}"
        match message.verdict:
            case JoinVerdict.UNDONE:
                return Stop(REMOVED, message.text)
            case JoinVerdict.WAITING:
                self._leader = name
            case JoinVerdict.DENIED:
                self._leader = name
                self._next_ns = now_ns + DENIED_AGAIN_NS
            case JoinVerdict.NOT_LEADING:
                return self._follow_hint(message, now_ns)
        return None

    def _follow_hint(self, message: JoinResponse, now_ns: int) -> LeaderAt | None:
        """Use a non-leader's knowledge of the leader."""
        self._leader = self._named = ""
        self._next_ns = min(self._next_ns, now_ns + NEXT_NODE_NS)
        named = self._contacts.get(message.leader)
        if named is None:
            return None
        if message.leader_peer not in ("", named.address):
            # Any process at the old address is not the leader.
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
            # Fencing tokens must rise. This leader does not know that its domain has been superseded.
            contact.said = (
                f"its domain {message.first_token}.{message.domain_id} is older than the one recorded here"
            )
            self._leader = ""
            return None
        contact.said = f"accepted with node id {message.node_id}"
        return message

    def views(self) -> list[ContactView]:
        """Return each node's last response, in configuration order."""
        return [
            ContactView(name, contact.address, bool(contact.links), contact.said)
            for name, contact in self._contacts.items()
        ]


def removed(why: str, *, voted: bool) -> Stop:
    """Return how a removed member exits. `voted` says whether it was ever a committed voter.

    An abandoned learner has lost only its node id. It exits with a failure, so that its supervisor restarts it.
    """
    if voted:
        return Stop(REMOVED, f"removed from the cluster: {why}")
    return Stop(FAILED, f"removed before it became a voter: {why}; restart it to try again")


class AppliedReport:
    """Tells the leader that the newest voter has applied its promotion, which completes the replacement.

    The report repeats every second, because a later leader may not have seen it.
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
        """Return the report to send now, if any. `configuration_index` is that of the newest applied configuration.

        It carries the applied index, because a leader restored from a snapshot knows the configuration only by the
        snapshot's higher index.
        """
        if leader is None or leader == me or members.newest_swap != me.node_id:
            return None
        said = (leader, configuration_index)
        if said == self._said and now_ns < self._again_ns:
            return None
        self._said = said
        self._again_ns = now_ns + REPORT_EVERY_NS
        return JoinApplied(me.node_id, applied_index)
