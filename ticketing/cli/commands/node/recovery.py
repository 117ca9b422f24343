"""`node replace --form`: replace a node of a cluster that has lost its majority, and form a new domain.

No leader can commit the new node list, so the command writes it into the files with a higher generation. That takes
effect at once and cannot be undone.
"""

from __future__ import annotations

import math
import time
from collections.abc import Sequence

from ticketing.admin.client import AdminAccess, Reply, diagnose_replies, fetch_statuses, statuses_of
from ticketing.admin.diagnosis import FORM_PRECONDITION, ClusterState
from ticketing.admin.models import NodeStatus
from ticketing.cli.commands import membership
from ticketing.cli.commands.form import form_domain
from ticketing.cli.commands.node.successor import Successor
from ticketing.cli.commands.resize import Resize
from ticketing.cli.confirm import confirm
from ticketing.cli.errors import CommandFailed, ExitCode, say
from ticketing.config import replacement
from ticketing.config.load import load_node
from ticketing.config.node_list import with_node
from ticketing.node.settings import NodeList

NO_MAJORITY = (ClusterState.MAJORITY_LOST, ClusterState.MAJORITY_UNREACHABLE)
_FORMED = (ClusterState.SERVING, ClusterState.WAITING_FOR_LEASES)


class Recovery:
    """A replacement without a leader. All methods except `wait` need the lock of the cluster directory."""

    def __init__(self, access: AdminAccess, successor: Successor) -> None:
        self._access, self._successor = access, successor
        self._node_id: str | None = None

    def begin(self, replies: Sequence[Reply], reason: str, *, yes: bool) -> bool:
        """Put the new node into every file, and deliver it. Return False, because `wait` must follow."""
        successor = self._successor
        if diagnose_replies(replies).state not in _FORMED:
            confirm(
                f"This replaces {successor.name} for good, and forms a new domain without the old locks."
                f"\nFirst {FORM_PRECONDITION}. Otherwise two clients may hold one key.",
                yes=yes,
            )
        if not successor.recorded:
            self._record(statuses_of(replies), reason)
        successor.adopt()
        successor.deliver(start=True)
        for status in statuses_of(replies):
            if not status.membership.node_list.nodes:
                say(f"restart {status.place}: its older version reads the node list only at its start")
        return False

    def wait(self, *, as_json: bool) -> None:
        """Wait until every node runs, and form the domain unless one exists."""
        new = load_node(self._successor.directory).spec
        access = self._access._replace(
            nodes=tuple((dict(self._access.nodes) | {new.name: new.admin}).items())
        )
        progress = membership.Progress([self._successor.directory], as_json=as_json)
        while True:
            replies = fetch_statuses(access)
            diagnosis, own = diagnose_replies(replies), next(r.status for r in replies if r.name == new.name)
            if diagnosis.state in _FORMED and own and own.role in ("follower", "leader"):
                break
            if silent := ", ".join(reply.name for reply in replies if reply.error):
                why = f"waiting for {silent} to start; after Ctrl-C, run this command again to resume"
                progress.show({why: {"place": new.name, "state": "waiting", "why": why}})
            elif diagnosis.state is ClusterState.MAJORITY_LOST:
                form_domain(access, replies)
            else:
                progress.show(
                    {str(diagnosis): {"place": new.name, "state": "waiting", "why": diagnosis.summary}}
                )
            progress.require_running()
            time.sleep(membership.POLL_S)
        self._node_id = own.node_id
        if diagnosis.remaining_s:
            say(
                f"the new domain serves in {math.ceil(diagnosis.remaining_s)} s, when the old leases have expired"
            )

    def finish(self) -> str | None:
        """End the replacement, and return the new node's id."""
        self._successor.forget()
        return self._node_id

    def _record(self, statuses: Sequence[NodeStatus], reason: str) -> None:
        successor, cluster = self._successor, self._successor.cluster
        nodes = membership.cluster_list(cluster, statuses)
        membership.require_current(cluster, nodes)
        resize = cluster.operations.resize
        committed = ["ticketing resize"] if resize and nodes.generation >= resize.generation else []
        for name, directory in replacement.unfinished_replacements(cluster).items():
            if name != successor.name and membership.has_joined(directory, nodes):
                committed.append(f"ticketing node replace --node {name}")
        if committed:
            hint = f"run `{committed[0]}`, which needs no majority, and then this command again"
            raise CommandFailed("the local files lack a committed change", ExitCode.UNHEALTHY, hint=hint)
        if resize:
            # The lost host alone may have seen it commit, so the new list must exceed its generation too.
            cluster.operations.generation = max(cluster.operations.generation, resize.generation)
            Resize(self._access, cluster, resize).abandon()
            say("cancelled the unfinished resize")
        generation = successor.next_generation(nodes, statuses)
        successor.prepare(nodes, generation, reason, None, lambda: None)
        successor.record(
            NodeList(generation, with_node(nodes, load_node(successor.directory).spec).nodes), form=True
        )
