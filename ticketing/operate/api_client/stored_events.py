"""Read the events that releases up to 1.6 stored in a node's history. A newer node serves them as they are."""

import re
from typing import Any

from msgspec.structs import replace

from ticketing.protocol.reports.audit import Code
from ticketing.protocol.reports.models import AuditAction, PeerClock, StreamEvent, parse

_AUDIT_IDS = {
    "admin command": Code.COMMAND,
    "admin command refused": Code.COMMAND_REFUSED,
    "reloaded": Code.RELOADED,
    "lock revoked": Code.LOCK_REVOKED,
    r"leave to stop given to (?P<node>.*)": Code.STOP_APPROVED,
    "resumed": Code.RESUMED,
    "taken in as a learner": Code.JOINED,
    "own clock outside: giving the lead away|transferring leadership": Code.HANDOVER,
    "replacement announced": Code.REPLACEMENT_ANNOUNCED,
    "member removed": Code.MEMBER_REMOVED,
    "node list changed": Code.NODE_LIST_CHANGED,
    r"(?P<node>\S+): replacement \S+ undone by (?P<who>.*?): (?P<why>.*)": Code.REPLACEMENT_UNDONE,
    r"(?P<node>\S+): learner \S+ removed: (?P<why>.*)": Code.LEARNER_REMOVED,
    r"(?P<node>\S+): \S+ has caught up and replaces .*": Code.CAUGHT_UP,
    r"resize to (?P<nodes>.*?) planned \((?P<who>.*?): (?P<why>.*)\)": Code.RESIZE_PLANNED,
    r"resize undone \((?P<who>.*?): (?P<why>.*)\)": Code.RESIZE_UNDONE,
    r"resize: the voters become (?P<nodes>.*)": Code.RESIZED,
    r"(?P<node>\S+): .* is added as a learner .*": Code.LEARNER_ADDED,
    r"(?P<node>\S+): .* is its voter now": Code.REPLACED,
    r".*; transferring leadership to (?P<node>\S+) first": Code.HANDOVER_FOR_CHANGE,
}
_CAUSES = {
    "send the request to the leader": "not_leader",
    "This node has missed a change of tokens": "tokens",
    "This node cannot write its state directory": "disk",
}
"""By the beginning of a refusal's reason, or of a handover's message."""
_CLOCK = re.compile(r"(\S+): (\w+), (-?[\d.]+) ms")


def with_values(event: StreamEvent) -> StreamEvent:
    """Return an event with its `action` and its `clocks`. An old event has only texts, which give them."""
    if event.kind == "audit" and not event.action.code:
        return replace(event, action=_audit_action(event.event, event.facts))
    if event.gate == "closed" and event.source and event.source_ok is None and not event.outside:
        return replace(event, source_ok=False)  # Up to 1.6. No peer disagrees, so chrony is the cause.
    if event.outside and not event.clocks:
        found = filter(None, map(_CLOCK.fullmatch, event.outside))
        return replace(event, clocks=tuple(PeerClock(each[1], each[2], float(each[3])) for each in found))
    return event


def _audit_action(event: str, facts: dict[str, Any]) -> AuditAction:
    text = str(facts.get("reason") or facts.get("message"))
    cause = next((code for start, code in _CAUSES.items() if text.startswith(start)), "")
    cause = "clock" if event.startswith("own clock outside") else cause
    for pattern, code in _AUDIT_IDS.items():
        if found := re.fullmatch(pattern, event, re.DOTALL):
            parts = {"node": facts.get("of"), "nodes": facts.get("nodes")} | found.groupdict()
            nodes = str(parts["nodes"]).split(", ") if parts["nodes"] else []
            return parse(AuditAction, parts | {"code": code.value, "nodes": nodes, "cause": cause})
    return AuditAction()
