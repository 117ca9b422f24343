"""Everything that the procedures do differently for nodes of an earlier release.

Nodes up to 0.2.0 give no `reason` for a refusal, and make no node list for an undone replacement. Nodes before 0.2.0
have no node lists at all, so a replacement among them has generation 0.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from ticketing.admin.errors import AdminError
from ticketing.admin.models import Member, NodeStatus, to_int
from ticketing.cli.procedures.model import Change
from ticketing.node.settings import NodeList
from ticketing.node.state import features

_REASONS = {
    "already_undone": r"was undone|already (been )?(undone|cancelled)",
    "already_replaced": r"command.*already|already.*command",
    "nothing_to_undo": r"is not being replaced",
    "committing": r"being committed|already changing",
    "busy": r"one change at a time",
}


def reason_of(error: AdminError) -> str:
    """Return why the leader refused a membership command, or "" if that is unknown."""
    if error.reason or error.code not in ("no_replace", "no_undo", "no_resize"):
        return error.reason
    return next((reason for reason, text in _REASONS.items() if re.search(text, str(error))), "")


def rejects_generation(error: AdminError) -> bool:
    """Return whether an undo failed only because it named a generation."""
    return error.code == "bad_request" or error.reason == "old_version"


def knows_generations(name: str, nodes: NodeList, statuses: Sequence[NodeStatus]) -> bool:
    """Return whether every node that stays when `name` is replaced can read a generation."""
    others = [status for status in statuses if status.place != name]
    members = [member for status in others for member in status.raft.members if member.place != name]
    levels = [status.feature_level for status in others]
    levels += [features.level_of(to_int(member.incarnation) or 0) for member in members]
    return nodes.generation > 0 or min(levels, default=0) >= features.RESIZE


def has_joined(change: Change, voter: Member, *, forgotten: bool) -> bool:
    """Return whether a replacement without a generation has become its node's voter.

    A restart of the old node also changes the voter. So a new voter counts only if it names the command, or if the
    leader has `forgotten` the announcement although it was repeated. The new node deletes the command once it votes.
    """
    if change.recorded or (change.prepared and change.command_id in ("", voter.command_id)):
        return True
    return forgotten and voter.node_id not in (None, change.old_node_id)
