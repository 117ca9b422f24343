"""The fallbacks that the commands and the dashboard use for nodes of earlier releases.

`models.parse` gives every absent field its default. This module has the cases in which a default is not enough. Each
function names the releases that need it, so it can be deleted with its callers' branches when their support ends.
Nothing here does I/O. design/compatibility.md describes what nodes do for older peers.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Container
from typing import Any

from msgspec.structs import replace

from ticketing.admin.errors import AdminError
from ticketing.advice import Prose, cmd, joined
from ticketing.reports.audit import Code
from ticketing.reports.models import (
    NAMED_CREDENTIALS,
    AuditAction,
    Lock,
    LockPage,
    Member,
    MembershipStatus,
    NodeStatus,
    PeerClock,
    StreamEvent,
    WaitHistogram,
    is_named,
    parse,
    to_int,
)

_REASONS = {
    "already_undone": r"was undone|already (been )?(undone|cancelled)",
    "already_replaced": r"command.*already|already.*command",
    "nothing_to_undo": r"is not being replaced",
    "committing": r"being committed|already changing",
    "busy": r"one change at a time",
}
_QUOTED_COMMAND = re.compile(r"`ticketing ([^`\n]+)`")


# Every release


def with_commands(text: str) -> Prose:
    """Return a text that a node sent, with its commands as values. A node cannot know how the operator selects it."""
    pieces = _QUOTED_COMMAND.split(text)
    return joined("", (cmd.parse(piece) if index % 2 else piece for index, piece in enumerate(pieces)))


# The first build of 0.1.0


def membership(status: NodeStatus) -> MembershipStatus:
    """Return a node's membership. The first build sends only fixed texts, from which this recovers the fields."""
    given = status.membership
    if given.has_permit is not None:
        return given
    reasons = [text.partition(": ") for text in given.waiting_for]
    return MembershipStatus(
        has_permit=given.state.startswith("has a permit")
        and not any("permit" in why for _, _, why in reasons),
        forming=given.state.startswith(("forms a domain", "recorded the first state")),
        peers_in_domain=tuple(name for name, _, why in reasons if why == "is a member of a domain"),
    )


def reveals_size(status: NodeStatus) -> bool:
    """Return whether its `configured_names` are complete enough to count. The first build needs a link for that."""
    return bool(status.membership.nodes or status.links.formats)


def ignored_credentials(loaded: Container[str]) -> list[str]:
    """Return the kinds of credential that a node ignores, given those it reports. The first build has no named ones."""
    return [kind for kind in NAMED_CREDENTIALS if kind not in loaded]


def bucket_maxima_ms(waits: WaitHistogram) -> tuple[float, ...]:
    """Return the longest wait in each bucket. The first build records none, so use the buckets' lower bounds."""
    return waits.maxima_ms or (0, *waits.bounds_ms)


def filter_page(page: LockPage, contains: str, limit: int, *, by_key: bool) -> LockPage:
    """Apply the parameter `contains`, which the first build rejects, to an unfiltered page."""
    text = unicodedata.normalize("NFC", contains)
    found = tuple(lock for lock in page.locks if text in unicodedata.normalize("NFC", lock.key))
    return LockPage(found, found[limit - 1].key if by_key and len(found) > limit else page.next)


# Both builds of 0.1.0


def lacks_route(error: AdminError) -> bool:
    """Return whether a node does not know a route, such as `/v1/hot`."""
    return error.code == "not_found"


def has_node_list(status: NodeStatus) -> bool:
    """Return whether a node adopts a newer node list while it runs. 0.1.0 reads its nodes only when it starts."""
    return bool(status.membership.node_list.nodes)


def is_replacement(
    voter: Member, command_id: str, old_node_id: str | None, *, prepared: bool, forgotten: bool
) -> bool:
    """Return whether a voter is the replacement that a command began. 0.1.0 has no generations that would tell.

    A restart of the old node also changes the voter. So a new voter counts only if it names the command, or if the
    leader has `forgotten` the announcement although it was repeated. The new node deletes the command once it votes,
    so an empty `command_id` in a `prepared` directory counts too.
    """
    if prepared and command_id in ("", voter.command_id):
        return True
    return forgotten and voter.node_id not in (None, old_node_id)


# 0.2.0 and earlier


def lacks_parameter(error: AdminError) -> bool:
    """Return whether a node may have rejected a request for a newer parameter, so that one without it can succeed."""
    return error.code == "bad_request"


def rejects_generation(error: AdminError) -> bool:
    """Return whether an undo failed only because it named a generation."""
    return lacks_parameter(error) or error.reason == "old_version"


def reason_of(error: AdminError) -> str:
    """Return why the leader refused a membership command, or "" if that is unknown. Old leaders give only a text."""
    if error.reason or error.code not in ("no_replace", "no_undo", "no_resize"):
        return error.reason
    return next((reason for reason, text in _REASONS.items() if re.search(text, str(error))), "")


def expects_moves(status: NodeStatus) -> bool:
    """Return whether a node accepts a moving node's certificate that lists only the announced host."""
    return status.process.external_certificate is not None


def checks_state_directory(status: NodeStatus) -> bool:
    """Return whether a node reports what in its state directory would prevent automatic recovery."""
    return status.process.recovery_obstacle is not None


# 1.1 and earlier


def select_locks(rows: list[dict[str, Any]], order: str, holder: str) -> list[dict[str, Any]]:
    """Filter and sort rows that are in key order. Old nodes reject `holder`, and search only the head of an order."""

    def rank(row: dict[str, Any]) -> float:
        lock = parse(Lock, row)
        ranks = {"age": to_int(lock.token), "lease_left": lock.lease_left_ms, "queue": -(lock.waiting or 0)}
        return ranks.get(order) or 0

    named = (row for row in rows if is_named(row.get("name"), holder))
    return sorted((row for row in named if order != "queue" or row.get("waiting")), key=rank)


# 1.4 and earlier. A newer node still serves the events that these stored in its history.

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
    """Return an event with its `action` and its `clocks`. Old nodes send only texts, from which this recovers them."""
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
