"""Describe a node's event in one line, for `events --all` and `--json`."""

from ticketing.operate.api_client.keys import with_token_name
from ticketing.protocol.reports import redundancy
from ticketing.protocol.reports.audit import Code
from ticketing.protocol.reports.models import StreamEvent

CONTROL_CODES = (
    Code.POOL_SET,
    Code.POOL_REMOVED,
    Code.SLOT_DISABLED,
    Code.SLOT_ENABLED,
    Code.PAUSE_BEGAN,
    Code.PAUSE_LIFTED,
    Code.PAUSE_ENDED,
)
"""The changes of pools and pauses. They share one event id, so only the code tells them apart."""
_AUDIT_FIRST = ("key", "token", "place", "of", "why", "reason", "who")
_AUDIT_HIDDEN = ("command", "id", "owner", "incarnation", "domain", "message")
"""Identifiers that would crowd the line. The node's JSON log has them."""
_ROLES = {"voter": "is a voter", "not_voting": "is a member without a vote", "removed": "left the cluster"}


def describe(event: StreamEvent, node: str) -> str:
    """Describe an event of `node` for people. Return "" for one that the feed leaves out."""
    match event.kind, event.what:
        case "leader", _:
            leader = event.leader.place
            return f"{leader} is the leader in term {event.term}" if leader else f"{node} knows no leader"
        case "gate", "gate" if event.gate in ("open", "closed"):
            return f"{node}: the clock check {'passes' if event.gate == 'open' else 'fails'}"
        case "gate", "step":
            return f"{node}: the wall clock jumped by {event.step_ms:+.0f} ms"
        case "member", _:
            return _describe_member(event, node)
        case "overload", "loop":
            return f"{node}: the event loop stalled"
        case "overload", "counts":
            counts = ", ".join(f"{name} {count}" for name, count in event.counts.items())
            return f"{node} refused requests ({counts})"
        case "lock", "expired" | "revoked":
            holder = with_token_name(event.name or "an unnamed client", event.token_name)
            cause = f", by {event.who}, reason: {event.why}" if event.who else ""
            return f"{event.key} {event.what}: {holder}{cause}, token {event.token}"
        case "lock", "skipped":
            client = with_token_name(event.name or "an unnamed client", event.token_name)
            return f"{event.key}: skipped the waiters of {client}, which does not answer"
        case "audit", _ if event.action.code != Code.LOCK_REVOKED:  # That is also a `lock` event.
            return _describe_audit(event, node)
        case "gap", _:
            return f"{node}: events were lost, because this reader was too slow"
    return ""


def _describe_member(event: StreamEvent, node: str) -> str:
    match event.what:
        case "change":
            return f"replacing {event.place}: {event.stage.replace('_', ' ')}, {event.text}".removesuffix(
                ", "
            )
        case "redundancy" if event.redundancy is not None:
            if event.redundancy < 0:
                return f"{node} cannot reach a majority"
            cause = f", because {redundancy.problems(event.causes)}" if event.causes else ""
            return f"{node}: failures tolerated {event.redundancy}{cause}"
        case "lost":
            return f"{node} lost contact with {event.place}"
        case "returned":
            return f"{node} has contact with {event.place} again"
        case "disk" | "history":
            return f"{node}: the {event.what} {f'fails ({event.fault})' if event.fault else 'works again'}"
        case "history_lost":
            return f"{node}: {event.text}"
        case "domain" if event.recovered:
            return f"the cluster recovered from an outage, as domain {event.domain}"
        case "domain":
            return f"{node} is in domain {event.domain}"
        case role if role in _ROLES:
            return f"{event.place} (id {event.node_id}) {_ROLES[role]}"
    return ""


def _describe_audit(event: StreamEvent, node: str) -> str:
    # Elsewhere `command` is an id, but here it is the route.
    route = event.facts.get("command") if event.action.code in (Code.COMMAND, Code.COMMAND_REFUSED) else None
    subject = f"{event.event} {route}" if route else event.facts.get("message") or event.event
    if event.action.code in CONTROL_CODES:
        subject = f"{subject}: {event.action.code.replace('_', ' ')}"
    fields = (dict.fromkeys(_AUDIT_FIRST) | event.facts).items()
    shown = [
        f"{name} {value}" for name, value in fields if name not in _AUDIT_HIDDEN and value not in (None, "")
    ]
    return f"{node}: {subject} ({', '.join(shown)})".removesuffix(" ()")
