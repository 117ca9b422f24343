"""Checks that this node is the right one for an admin request. Each raises `CannotError` otherwise."""

from typing import Any

from ticketing.server.locks.manager.manager import LockManager
from ticketing.server.node.errors import CannotError
from ticketing.server.node.leader.state import ServingLeader
from ticketing.server.node.leader.transitions import Leadership
from ticketing.server.node.state.local import LocalProcess, MemberState
from ticketing.server.node.state.members import MemberRecord


def require_member(local: LocalProcess) -> MemberState:
    """Return the member state."""
    if local.member is None:
        raise CannotError(
            "no_leader", "this node has not joined a cluster; run `ticketing status` to see why"
        )
    return local.member


def require_leader(local: LocalProcess, leadership: Leadership) -> ServingLeader:
    """Return the serving leader's state. On a follower, the error names the leader."""
    record = require_member(local).leader_record
    if leadership.serving is not None:
        return leadership.serving
    if leadership.leader is not None:
        raise CannotError(
            "no_leader", "this node is the leader but is not serving yet; run `ticketing status`"
        )
    if record is None:
        raise CannotError(
            "no_leader", "this node knows no leader; retry in a moment, or run `ticketing status`"
        )
    raise CannotError("not_leader", f"send the request to the leader, {record.place}", node=contact(record))


def require_same_term(local: LocalProcess, leadership: Leadership, manager: LockManager) -> None:
    """Check that the queues with which a scan began are still the current ones."""
    if require_leader(local, leadership).lock_manager is not manager:
        raise CannotError("no_leader", "an election took place during the search; retry")


def contact(record: MemberRecord) -> dict[str, Any]:
    """Return a member's name and addresses for a redirect."""
    return {"place": record.place, "client": record.client, "admin": record.admin or None}
