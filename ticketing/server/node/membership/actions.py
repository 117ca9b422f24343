"""What a membership decision asks the `Coordinator` to do."""

from typing import NamedTuple

from ticketing.protocol.reports.models import AuditAction
from ticketing.server.node.membership.messages import JoinAccepted
from ticketing.server.node.state.members import MembersChange
from ticketing.server.raft.types import Configuration, ConfigurationChange, Member


class Audit(NamedTuple):
    """The audit line of a decision."""

    event: str
    """The line's id. It is a sentence, but scripts match it, so its wording must stay."""
    action: AuditAction


class ProposeChange(NamedTuple):
    """Propose this change. If Raft refuses it, a later step returns it again."""

    change: ConfigurationChange
    what: str
    """As in `MembersChange`."""
    place: str
    node_id: int
    audit: Audit
    """The line to write once Raft has accepted it."""


class SendAccepted(NamedTuple):
    """Send this message to the process with that incarnation."""

    incarnation: int
    message: JoinAccepted


class Transfer(NamedTuple):
    """Transfer leadership, because the leader cannot run this replacement itself."""

    target: Member
    audit: Audit


class Done(NamedTuple):
    """The final configuration is committed, and the new voter has applied it."""

    place: str
    node_id: int
    witnessed: bool
    """False if the replacement was already complete when this leader took over."""
    audit: Audit


Action = ProposeChange | SendAccepted | Transfer | Done


def proposal(configuration: Configuration, change: MembersChange, audit: Audit) -> ProposeChange:
    """Return the action that proposes a configuration together with its change of the member records."""
    return ProposeChange(
        ConfigurationChange(configuration, change.encode()), change.what, change.place, change.node_id, audit
    )
