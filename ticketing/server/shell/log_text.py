"""Word a line of the text log, in the style of `ticketing events`.

    node-2 is the leader now. (term: 3)

A line is a sentence, followed by the fields that the sentence does not use. The sentence is that of the line's audit
action, or its template below, or its `message`.
"""

from collections.abc import Mapping
from string import Formatter

from ticketing.protocol.reports import audit
from ticketing.protocol.reports.models import AuditAction

_TEMPLATES: dict[str, tuple[str, ...]] = {
    # Start and stop
    "cannot start": ("{self} cannot start: {reason}",),
    "forming": ("Bootstrap: {note}.",),
    "stopping": ("{self} received {signal}, and begins to stop.", "{self} is stopping ({reason})."),
    "stopping at once": ("{self} received {signal} again, and stops without the leader's approval.",),
    "stopped": ("{self} exits with code {status} ({reason}).",),
    "state saved": ("{message} (took {ms} ms)",),
    # Leadership and membership
    "leading": ("{self} is the leader now, in term {term}.",),
    "serving": ("{self} serves locks now.",),
    "not leading any more": ("{self} is no longer the leader.",),
    "giving the lead away": (
        "{self} cannot hand over the leadership yet ({refused}).",
        "{self} hands over the leadership, because it is stopping.",
    ),
    "sending a snapshot": ("{self} sends a copy of the locks to {to}.",),
    "snapshot installed": ("{self} finished copying the locks from the leader.",),
    # Peers
    "peer is silent: dialling again": ("{place} is silent, so {self} opens a new link to it.",),
    "peer address does not resolve": ("The peer address {remote} does not resolve: {reason}.",),
    "link did not authenticate in time": ("The peer connection from {remote} did not authenticate in time.",),
    # Clients and locks
    "authentication failed": ("The client at {remote} failed to authenticate.",),
    "bad frame": ("The client at {remote} sent an invalid request.",),
    "handshake took too long": ("The client at {remote} did not authenticate in time.",),
    "not a TLS client": ("The client at {remote} did not start TLS.",),
    "slow consumer": ("{self} closed the session of {remote}, which did not read its responses.",),
    "too many sessions": ("{self} refused the client at {remote}, because it has reached limits.sessions.",),
    "cannot watch a client socket": ("{self} cannot watch the connection of {remote}: {reason}.",),
    # Hosts
    "the loop stood still": ("{self} stalled for {ms} ms. If this repeats, check the host's CPU load.",),
    "the wall clock was set": ("The clock of {self} jumped by {ms:+} ms.",),
    # The admin API and the gateway
    "admin token refused": ("The request for {path} from {remote} had a wrong admin token.",),
    "admin command denied": ("A read-only token tried to run {command} from {remote}.",),
    "no admin request in time": ("The admin connection from {remote} sent no request in time.",),
    "admin connection turned away": ("{self} refused the admin connection from {remote}: {reason}.",),
    "no HTTP request": ("The connection from {remote} sent something that is not HTTP.",),
    "TLS failed": ("TLS with the caller at {remote} failed: {reason}.",),
    "connection evicted": ("The gateway closed a connection, because it has reached its limit of {limit}.",),
    "connection refused": ("The gateway refused a connection: {reason}.",),
    "certificate reloaded": ("The gateway loaded the changed certificate {file}.",),
    "not ready": ("The gateway is not ready: {reason}.",),
}
"""By event id. The first template whose fields all have a value applies. `self` is the node that logs."""

_REPEATED = {
    "ready": ("place", "serving", "compiled"),
    "cluster state": ("state",),
    "clock gate": ("gate",),
    "peer lost": ("peer",),
    "peer returned": ("peer", "restarted"),
    "asking for the place": ("place",),
    "snapshot installed": ("index",),
    "snapshot given up for another": ("of",),
}
"""Fields that only repeat the sentence, or that only programs need."""
_IN_AUDIT_SENTENCE = ("action", "command", "who", "why", "reason", "of", "nodes", "key")
_IDS = ("id", "member", "owner")
"""Raft's members and the ids of commands mean nothing to a reader. The JSON log has them."""


def describe(event: str, fields: Mapping[str, object], node: str) -> str:
    """Return the unescaped text for a line that `node` logs."""
    given = {name: value for name, value in fields.items() if value not in (None, "", [], ())}
    words, used = _sentence(event, given, node)
    hidden = {"message", *used, *_IDS, *_REPEATED.get(event, ())}
    details = "; ".join(
        f"{name.replace('_', ' ')}: {_value(value)}" for name, value in given.items() if name not in hidden
    )
    return f"{words} ({details})" if details else words


def _sentence(event: str, fields: Mapping[str, object], node: str) -> tuple[str, tuple[str, ...]]:
    """Return the sentence, and the names of the fields that it uses."""
    if isinstance(action := fields.get("action"), AuditAction):
        return audit.sentence(action, node, fields), _IN_AUDIT_SENTENCE
    values = {**fields, "self": node}
    for template in _TEMPLATES.get(event, ()):
        names = tuple(name for _, name, _, _ in Formatter().parse(template) if name)
        if values.keys() >= set(names):
            return template.format_map(values), names
    return str(fields.get("message", event)), ()


def _value(value: object) -> str:
    if isinstance(value, bool):
        return "yes" if value else "no"
    return ", ".join(map(str, value)) if isinstance(value, list | tuple) else str(value)
