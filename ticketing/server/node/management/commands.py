"""Admin commands: revoke a lock, replace or stop a node, resize, transfer leadership.

A command that changes replicated state carries an id that is stored there, so repeating it on any node is harmless.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from msgspec import UNSET

from ticketing.common.units import MS
from ticketing.protocol.reports import models
from ticketing.protocol.reports.audit import Code
from ticketing.protocol.reports.models import AuditAction
from ticketing.protocol.reports.redundancy import halting_refusal
from ticketing.server.locks.change import ChangeOwner
from ticketing.server.locks.commands import Revoke
from ticketing.server.locks.manager.leader_changes.step_down import LOST
from ticketing.server.locks.table.table import NO_EFFECT, LockTable
from ticketing.server.node.bootstrap.disk_faults import DiskFaults
from ticketing.server.node.errors import CannotError, Refused
from ticketing.server.node.events import EventLog
from ticketing.server.node.leader.transitions import Leadership
from ticketing.server.node.management.preconditions import require_leader, require_member
from ticketing.server.node.management.queries import describe_announced
from ticketing.server.node.management.status import as_json, describe_resize
from ticketing.server.node.membership import resize
from ticketing.server.node.membership.actions import ProposeChange
from ticketing.server.node.membership.coordinator import Announced, Coordinator
from ticketing.server.node.membership.liveness import ClusterView
from ticketing.server.node.membership.messages import TEXT_MAX
from ticketing.server.node.membership.shutdown import Shutdown
from ticketing.server.node.membership.stop_approval import FIRST_SECOND_NS
from ticketing.server.node.membership.verdict import predict
from ticketing.server.node.settings import NodeSpec
from ticketing.server.node.shell import Shell
from ticketing.server.node.state.checksums import ChecksumCallback, Checksums
from ticketing.server.node.state.local import LocalProcess
from ticketing.server.raft.types import Member

_TRANSFER_REFUSALS = {
    "no_such_voter": "that node is not a reachable voter, or it is stopping; run `ticketing node list`",
    "no_other_voter": "all other voters are unreachable or stopping; run `ticketing node list`",
    "transferring": "another leadership transfer is in progress; retry in a second",
}


@dataclass(eq=False)
class Commands:
    """Executes admin commands. Each method raises `CannotError` if this node cannot run the command now."""

    _local: LocalProcess
    _shell: Shell
    _leadership: Leadership
    _shutdown: Shutdown
    _checksums: Checksums
    _disks: DiskFaults
    _begin_iteration: Callable[[], int]

    def revoke(
        self,
        key: bytes,
        token: int,
        *,
        command_id: str,
        who: str,
        why: str,
        done: Callable[[dict[str, Any] | None], None],
    ) -> None:
        """Revoke exactly this grant and pass the key to the next waiter. The holder is not notified.

        The callback gets the result once the entry is applied. It gets None if leadership ended first; the
        outcome is then unknown, and the command can be repeated with the same id.
        """
        assert command_id, "all commands without an id would count as one"
        now_ns = self._begin_iteration()
        manager = require_leader(self._local, self._leadership).lock_manager
        table = require_member(self._local).state.table
        if command_id in table.admin_ids:
            if table.held.find(key, token) is not None:
                raise CannotError(
                    "id_used", "nothing was revoked because another command used this id; use a new id"
                )
            # The first outcome is not stored, but this fencing token no longer holds the key.
            done({"revoked": None, "repeated": True})
            return

        def applied(outcome: int) -> None:
            result = {"revoked": outcome != NO_EFFECT, "next_token": str(outcome) if outcome > 0 else None}
            done(None if outcome == LOST else result)

        manager.revoke(
            Revoke(command_id, ChangeOwner(key, token), who[:TEXT_MAX], why[:TEXT_MAX]), applied, now_ns
        )

    def replace(
        self,
        name: str,
        *,
        command_id: str,
        who: str,
        why: str,
        addresses: tuple[str, ...] = (),
        peer: str = "",
    ) -> dict[str, Any]:
        """Check and announce a replacement. Nothing changes until a process with this command id asks to join.

        `peer` is its peer address among `addresses`. The members then accept a certificate for that host.
        """
        now_ns = self._begin_iteration()
        coordinator = self._coordinator(name)
        view = coordinator.view()
        if command_id in view.members.undone:
            raise CannotError("no_replace", "this command was undone; use a new id", reason="already_undone")
        if command_id in view.members.used:
            raise CannotError(
                "no_replace", f"this command has already replaced {name}", reason="already_replaced"
            )
        for record in view.members.records:
            if record.place != name and not {record.client, record.peer, record.admin}.isdisjoint(addresses):
                raise CannotError(
                    "no_replace", f"{record.place} uses these addresses; choose others", reason="invalid"
                )
        known = coordinator.announced.get(name)
        if known is None or known.command_id != command_id:
            if (refusal := coordinator.replacement.refusal(name, view, now_ns, command_id)) is not None:
                raise CannotError("no_replace", refusal.text, reason=refusal.reason)
            known = coordinator.announced[name] = Announced(
                command_id, who, why, self._shell.wall_ns() // MS, peer
            )
            fields = {"command": command_id, "who": who, "why": why, "addresses": list(addresses)}
            action = AuditAction(Code.REPLACEMENT_ANNOUNCED, name)
            self._shell.log("audit", "replacement announced", of=name, **fields, action=action)
        return {"change": describe_announced(name, known)}

    def undo(self, name: str, *, command_id: str, who: str, why: str, generation: int = 0) -> dict[str, Any]:
        """Cancel a replacement before its swap. With its `generation`, also exclude its installation for good.

        `command_id` is needed only if an earlier leader announced it and its process has not asked to join.
        """
        now_ns = self._begin_iteration()
        coordinator = self._coordinator(name)
        view, known = coordinator.view(), coordinator.announced.get(name)
        command_id = command_id or ("" if known is None else known.command_id)
        proposal = coordinator.replacement.undo(name, who, why, view, command_id, generation)
        if isinstance(proposal, Refused):
            raise CannotError("no_undo", proposal.text, reason=proposal.reason)
        if (refusal := coordinator.propose(proposal, now_ns)) is not None:
            raise CannotError("no_undo", refusal, reason="committing")
        coordinator.announced.pop(name, None)
        return {"undone": True}

    def resize(
        self,
        add: Sequence[NodeSpec],
        remove: Sequence[str],
        *,
        generation: int,
        who: str,
        why: str,
        check: bool = False,
    ) -> dict[str, Any]:
        """Plan a resize to the node list of this generation, or only validate it with `check`. It can be repeated."""
        now_ns, coordinator = self._begin_iteration(), self._coordinator()
        view, names = coordinator.view(), (tuple(spec.name for spec in add), tuple(remove))
        running = resize.open_resize(view)
        if running is not None:
            if not resize.is_reached(running.target, add, remove):
                raise CannotError(
                    "no_resize",
                    "another resize is in progress; finish it, or undo it first",
                    reason="resizing",
                )
            return as_json({"resize": describe_resize(coordinator, now_ns)})
        self._require_stable(view, now_ns)
        if 0 < generation <= view.nodes.generation and resize.is_reached(view.nodes, add, remove):
            return as_json({"resize": models.Resize("done", "the voters have changed", generation, *names)})
        target = resize.planned_list(view, add, remove)
        if isinstance(target, str):
            raise CannotError("no_resize", target, reason="invalid")
        if generation != target.generation and (generation or not check):
            message = f"the next node list has generation {target.generation}, not {generation}; start the resize again"
            raise CannotError("no_resize", message, reason="other_generation")
        if (refusal := resize.start_refusal(view, now_ns)) is not None:
            raise CannotError("no_resize", refusal.text, reason=refusal.reason)
        if (busy := coordinator.replacement.busy(view, now_ns)) is not None:
            raise CannotError("no_resize", f"one change at a time: {busy}", reason="busy")
        if not check:
            self._propose(coordinator, resize.plan_resize(target, who, why, view), now_ns)
        text = "the resize can start" if check else "the plan is being committed"
        return as_json({"resize": models.Resize("waiting", text, target.generation, *names)})

    def undo_resize(self, *, generation: int, who: str, why: str) -> dict[str, Any]:
        """Cancel a resize before its joint change. `generation` is needed only if its plan was lost with a domain."""
        now_ns, coordinator = self._begin_iteration(), self._coordinator()
        view = coordinator.view()
        running, following = resize.open_resize(view), view.nodes.generation + 1
        if running is not None and (
            resize.is_proposed(running, view) or (running.remove and not running.planned)
        ):
            message = "the voters are already changing; let the resize finish, then resize again"
            raise CannotError("no_undo", message, reason="committing")
        self._require_stable(view, now_ns)
        if running is None and generation != following:
            message = f"no resize is in progress; the nodes are {', '.join(view.nodes.names)}"
            raise CannotError("no_undo", message, reason="nothing_to_undo")
        if running is not None and generation not in (0, running.target.generation):
            message = "another resize is in progress; run `ticketing node list`"
            raise CannotError("no_undo", message, reason="other_generation")
        self._propose(coordinator, resize.undo_resize(following, who, why, view), now_ns)
        return {"undone": True}

    @staticmethod
    def _require_stable(view: ClusterView, now_ns: int) -> None:
        """A new leader has not heard from every voter yet, and would report a healthy node as down."""
        if not view.stable or now_ns - view.since_ns < FIRST_SECOND_NS:
            raise CannotError("no_leader", "the leader or the membership has just changed; retry in a moment")

    @staticmethod
    def _propose(coordinator: Coordinator, proposal: ProposeChange, now_ns: int) -> None:
        if (refusal := coordinator.propose(proposal, now_ns)) is not None:
            raise CannotError("no_leader", f"the leader cannot change the membership now ({refusal}); retry")

    def can_stop(self, name: str) -> dict[str, Any]:
        """Return whether a node could stop now and rejoin, and the redundancy in between. Changes nothing."""
        coordinator, now_ns = self._coordinator(name), self._shell.elapsed_ns()
        view = coordinator.view()
        record = view.members.voter_of(name, view.configuration)
        if record is None:
            return as_json(models.CanStop(can_stop=True, reason=f"{name} has no voter"))
        reason = coordinator.stop_refusal(record.member, view, now_ns)
        reason = reason or self._rejoin_obstacle(record.member, view, now_ns)
        causes = () if reason else view.halting_causes(record.member, now_ns)
        reason = halting_refusal(causes) if causes else reason
        conditions = view.conditions(now_ns)
        after = predict(conditions._replace(alive=conditions.alive - {record.member}))
        spare = (
            max(0, after.redundancy) if after.by_count >= 0 else -1
        )  # -1 means that no majority would run.
        return as_json(models.CanStop(reason is None, reason, spare, causes or UNSET))

    def _rejoin_obstacle(self, stopping: Member, view: ClusterView, now_ns: int) -> str | None:
        """A voter's next process must record the domain, and some leader must store the new membership."""
        faults = self._disks.of_voters(view.configuration, view.me, now_ns)
        others = [each for each in view.configuration.voters if each != stopping and view.alive(each, now_ns)]
        if own := faults.get(stopping):
            return f"it could not rejoin, because its disk is full or has failed ({own}); free or repair the disk first"
        if others and all(voter in faults for voter in others):
            details = _describe_faults({voter: faults[voter] for voter in others}, view)
            return f"it could not rejoin, because no other voter's disk works ({details}); free or repair one first"
        return None

    def transfer(self, name: str | None) -> None:
        """Transfer leadership to the named node, or to the best successor."""
        now_ns = self._begin_iteration()
        require_leader(self._local, self._leadership)
        if (code := self._leadership.transfer(now_ns, name)) is not None:
            raise CannotError("no_transfer", _TRANSFER_REFUSALS.get(code, code))

    def leave(
        self,
        name: str | None,
        done: Callable[[bool, str], None],
        *,
        again: bool = False,
        discard: bool = False,
        may_halt: bool = False,
    ) -> None:
        """Stop this process if the leader approves. `again` requests a restart. See `Shutdown.request_stop`."""
        self._check_own(name)
        now_ns, coordinator = self._begin_iteration(), self._leadership.coordinator
        if coordinator is not None:
            # A transfer drops the queues, so skip it if the next leader would refuse. A fresh term is no obstacle.
            view = coordinator.view()._replace(ready=True, since_ns=now_ns - FIRST_SECOND_NS)
            refusal = coordinator.stop_refusal(view.me, view, now_ns)
            if refusal is None and not may_halt:
                refusal = coordinator.approvals.halting(view.me, view, now_ns)
            if refusal is not None:
                done(False, refusal)
                return
        self._shutdown.request_stop(now_ns, done, restart=again, discard=discard, may_halt=may_halt)

    def stop_at_once(self, name: str | None, *, discard: bool = False) -> None:
        """Stop this process without approval. With `discard`, it saves no state."""
        self._check_own(name)
        self._shutdown.begin_stop(self._begin_iteration(), force=True, discard=discard)

    def checksum(self, index: int, done: ChecksumCallback) -> None:
        """Compute the state's checksum at `index`, or at the current index if that one is passed or not reached."""
        now_ns = self._begin_iteration()
        self._checksums.request(require_member(self._local).state, index, now_ns, done)

    def _coordinator(self, name: str | None = None) -> Coordinator:
        require_leader(self._local, self._leadership)
        if self._leadership.coordinator is None:
            raise CannotError("standalone", "a standalone node has no other members")
        if name is not None:
            self._spec(name)
        return self._leadership.coordinator

    def _spec(self, name: str) -> NodeSpec:
        names = self._local.settings.names
        if name not in names:
            raise CannotError(
                "not_found", f"this cluster has no node {name}; its nodes are {', '.join(names)}"
            )
        return self._local.settings.places[names.index(name)]

    def _check_own(self, name: str | None) -> None:
        if name is None or name == self._local.spec.name:
            return
        spec, member = self._spec(name), self._local.member
        target = (member and member.state.members.voter_of(name, member.raft.configuration)) or spec
        node = {"place": name, "client": target.client, "admin": target.admin or None}
        raise CannotError(
            "other_place", f"a node can stop only itself; send the request to {name}", node=node
        )


def _describe_faults(faults: dict[Member, str], view: ClusterView) -> str:
    return "; ".join(f"{view.name_of(voter)}: {fault}" for voter, fault in faults.items())


def audit_revocations(table: LockTable, shell: Shell, events: EventLog) -> None:
    """Write an audit line and an event for each applied revocation. Every node does this."""
    revocations, table.revocations = table.revocations, []
    for revocation in revocations:
        command, next_token = revocation.command, revocation.next_token
        fields = {
            "key": command.change.key.partition(b" ")[0].decode("utf-8", "replace"),
            "token": str(command.change.expect),
            "owner": str(revocation.owner),
            "name": revocation.name,
            "token_name": revocation.token_name or None,
            "next_token": str(next_token) if next_token else None,
            "who": command.who,
            "why": command.why,
        }
        shell.log(
            "audit",
            "lock revoked",
            command=command.command_id,
            **fields,
            action=AuditAction(Code.LOCK_REVOKED),
        )
        events.add("lock", what="revoked", **fields)
