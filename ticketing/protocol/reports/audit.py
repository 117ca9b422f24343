"""The actions that a node's audit lines report, and their sentences, which the text log and `events` share.

An audit line's `event` and `facts` stay as released, because scripts read them. Some of those ids are sentences. Our
own code therefore decides by the `AuditAction` beside them, and never by the id.
"""

import re
import time
from collections.abc import Mapping
from enum import StrEnum
from typing import Any

from ticketing.protocol.reports.models import AuditAction


class Code(StrEnum):
    """The values of `AuditAction.code`. docs/reference/log-events.md describes them."""

    COMMAND = "command"
    COMMAND_REFUSED = "command_refused"
    RELOADED = "reloaded"
    LOCK_REVOKED = "lock_revoked"
    STOP_APPROVED = "stop_approved"
    RESUMED = "resumed"
    JOINED = "joined"
    HANDOVER = "handover"
    HANDOVER_FOR_CHANGE = "handover_for_change"
    CERTIFICATE_INVALID = "certificate_invalid"
    REPLACEMENT_ANNOUNCED = "replacement_announced"
    REPLACEMENT_UNDONE = "replacement_undone"
    LEARNER_ADDED = "learner_added"
    LEARNER_REMOVED = "learner_removed"
    CAUGHT_UP = "caught_up"
    REPLACED = "replaced"
    MEMBER_REMOVED = "member_removed"
    NODE_LIST_CHANGED = "node_list_changed"
    RESIZE_PLANNED = "resize_planned"
    RESIZE_UNDONE = "resize_undone"
    RESIZED = "resized"
    POOL_SET = "pool_set"
    POOL_REMOVED = "pool_removed"
    SLOT_DISABLED = "slot_disabled"
    SLOT_ENABLED = "slot_enabled"
    PAUSE_BEGAN = "pause_began"
    PAUSE_LIFTED = "pause_lifted"
    PAUSE_ENDED = "pause_ended"


_SENTENCES: dict[str, str] = {
    Code.RELOADED: "{reporter} reloaded the settings.",
    Code.LOCK_REVOKED: "The lock {key} was revoked ({attribution}).",
    Code.STOP_APPROVED: "{reporter} approved the stop of {node}.",
    Code.RESUMED: "{reporter} is back, with its saved state.",
    Code.JOINED: "{reporter} joined the cluster, and votes once it has copied the locks.",
    Code.HANDOVER: "{reporter} hands over the leadership, because it {unfit}.",
    Code.HANDOVER_FOR_CHANGE: "{reporter} hands over the leadership to {node}, so that a membership change can go on.",
    Code.CERTIFICATE_INVALID: "{node} avoids leading, because its certificate has expired or is invalid.",
    Code.REPLACEMENT_ANNOUNCED: "The replacement of {node} began ({attribution}).",
    Code.REPLACEMENT_UNDONE: "The replacement of {node} was undone ({who}: {why}).",
    Code.LEARNER_ADDED: "{reporter} admits a new process of {node}, which copies the locks before it votes.",
    Code.LEARNER_REMOVED: "{node} could not join the cluster: {why}.",
    Code.CAUGHT_UP: "The new process of {node} has copied the locks, and takes over the vote.",
    Code.REPLACED: "The new process of {node} has replaced the old one.",
    Code.MEMBER_REMOVED: "A former process of {node} is no longer a member.",
    Code.NODE_LIST_CHANGED: "The list of nodes changed, and now has {nodes}.",
    Code.RESIZE_PLANNED: "A resize to {nodes} began ({attribution}).",
    Code.RESIZE_UNDONE: "The resize was undone ({attribution}).",
    Code.RESIZED: "The cluster now consists of {nodes}.",
    Code.POOL_SET: "The pool {key} now has the limit {limit} ({attribution}).",
    Code.POOL_REMOVED: "The pool {key} was removed ({attribution}).",
    Code.SLOT_DISABLED: "Slot {slot} of the pool {key} was disabled ({attribution}).",
    Code.SLOT_ENABLED: "Slot {slot} of the pool {key} was enabled ({attribution}).",
    Code.PAUSE_BEGAN: "The {kind} {key} was paused{until} ({attribution}).",
    Code.PAUSE_LIFTED: "The {kind} {key} was resumed ({attribution}).",
    Code.PAUSE_ENDED: "The pause of the {kind} {key} has reached its end ({attribution}).",
}
UNFIT = {
    "clock": "fails the clock check",
    "certificate": "has a certificate that is about to expire or is invalid",
    "tokens": "has missed a change of tokens",
    "disk": "cannot write its state directory",
}
"""What is wrong with a leader, by the cause of its handover."""
_ROUTES = {
    "POST /v1/leave": "stop",
    "POST /v1/transfer": "hand over the leadership",
    "POST /v1/reload": "reload its settings",
    "POST /v1/form": "form a new domain",
    "POST /v1/disconnect": "disconnect clients",
    "POST /v1/revocations": "revoke a token",
    "POST /v1/controls": "change a pool or a pause",
    "POST /v1/resize": "resize the cluster",
    "DELETE /v1/resize": "undo the resize",
    r"POST /v1/members/(.+)/replace": r"replace \1",
    r"DELETE /v1/members/(.+)/replace": r"undo the replacement of \1",
    r"POST /v1/locks/.+/revoke": "revoke a lock",
}


def sentence(action: AuditAction, reporter: str, facts: Mapping[str, Any]) -> str:
    """Describe an action that the node `reporter` has logged. Return "" for a code that only a newer node knows."""
    who, why = facts.get("who") or action.who, facts.get("why") or action.why
    if action.code in (Code.COMMAND, Code.COMMAND_REFUSED):
        request = (
            f"{who} asked {reporter} to {_request(str(facts.get('command')))}{f' ({why})' if why else ''}"
        )
        return f"{request}, but it refused: {facts['reason']}." if facts.get("reason") else f"{request}."
    return _SENTENCES.get(action.code, "").format(
        reporter=reporter,
        node=action.node,
        nodes=", ".join(action.nodes),
        key=facts.get("key"),
        kind="prefix" if facts.get("prefix") else "key",
        limit=facts.get("limit"),
        slot=facts.get("slot"),
        until=_until(facts.get("until_ms")),
        who=who,
        why=why,
        attribution=attribution(who, why),
        unfit=UNFIT.get(action.cause, "is unfit to lead"),
    )


def attribution(who: str, why: str) -> str:
    """Format the operator and the reason of a command."""
    return f"{who or 'no operator named'}: {why or 'no reason given'}"


def _until(until_ms: object) -> str:
    if not isinstance(until_ms, int) or not until_ms:
        return ""
    return time.strftime(" until %Y-%m-%d %H:%M:%S UTC", time.gmtime(until_ms // 1000))


def _request(route: str) -> str:
    for pattern, words in _ROUTES.items():
        if found := re.fullmatch(pattern, route):
            return found.expand(words)
    return f"run {route}"
