"""The leader's decisions on a change between three and five voters. See design/specification.md#resize.

An operator's request becomes a replicated plan: the node list to reach. `Replacement` adds the new nodes as learners,
like any other joining process. One joint change then moves to the planned voters, so no even size is ever settled.
"""

from collections.abc import Sequence
from typing import NamedTuple

from ticketing.protocol.reports.audit import Code, attribution
from ticketing.protocol.reports.models import AuditAction
from ticketing.server.node.errors import Refused
from ticketing.server.node.membership.actions import Audit, ProposeChange, proposal
from ticketing.server.node.membership.liveness import ClusterView
from ticketing.server.node.membership.messages import TEXT_MAX
from ticketing.server.node.membership.node_lists import list_problem
from ticketing.server.node.settings import SIZES, NodeList, NodeSpec
from ticketing.server.node.state.members import ListChange
from ticketing.server.raft.types import Configuration, Member


class OpenResize(NamedTuple):
    """An open resize. It either adds or removes two nodes."""

    target: NodeList
    add: tuple[str, ...]
    remove: tuple[str, ...]
    planned: bool
    """False if the node list is ahead of the voters: a domain formed while only absent nodes knew of a resize."""


def open_resize(view: ClusterView) -> OpenResize | None:
    """Return the resize that is not complete yet, if any."""
    plan = view.members.open_plan(view.nodes)
    target = plan or view.nodes
    configuration = view.configuration
    before = (
        view.nodes.names if plan else tuple(map(view.name_of, configuration.outgoing or configuration.voters))
    )
    add = tuple(name for name in target.names if name not in before)
    remove = tuple(name for name in before if name not in target.names)
    if not target.generation or bool(add) == bool(remove) or len(target.nodes) not in SIZES:
        return None
    return OpenResize(target, add, remove, plan is not None)


def planned_list(view: ClusterView, add: Sequence[NodeSpec], remove: Sequence[str]) -> NodeList | str:
    """Return the list that a request asks for, or why the request is invalid."""
    nodes, generation = view.current_nodes(), view.nodes.generation + 1
    if bool(add) == bool(remove):
        return "a resize either adds two nodes or removes two"
    for name in remove:
        if name not in nodes.names:
            return f"this cluster has no node {name}; its nodes are {', '.join(nodes.names)}"
    kept = tuple(spec for spec in nodes.nodes if spec.name not in remove)
    target = NodeList(generation, (*kept, *(spec._replace(generation=generation) for spec in add)))
    return list_problem(target) or target


def is_reached(nodes: NodeList, add: Sequence[NodeSpec], remove: Sequence[str]) -> bool:
    """Return whether a list has the nodes that a request adds, at their addresses, and none that it removes."""
    added = all((listed := nodes.find(spec.name)) and listed.peer == spec.peer for spec in add)
    return bool(add or remove) and added and set(remove).isdisjoint(nodes.names)


def start_refusal(view: ClusterView, now_ns: int) -> Refused | None:
    """Return why the voters are not fit for a resize, or None."""
    voters = view.configuration.voters
    if missing := [voter for voter in voters if voter in view.stopping or not view.alive(voter, now_ns)]:
        text = f"a resize needs every node, and {view.names_of(missing)} is down or stopping; start or replace it first"
        return Refused("node_down", text)
    return None


def final_voters(resize: OpenResize, view: ClusterView) -> tuple[Member, ...]:
    """Return the voters that stay, and the learners of the new nodes."""
    configuration = view.configuration
    kept = (voter for voter in configuration.voters if view.name_of(voter) not in resize.remove)
    return (*kept, *(learner for learner in configuration.learners if view.name_of(learner) in resize.add))


def is_proposed(resize: OpenResize, view: ClusterView) -> bool:
    """Return whether the joint change is in the leader's log, after which the resize cannot be undone."""
    return len(view.configuration.voters) == len(resize.target.nodes)


def is_added(name: str, view: ClusterView) -> bool:
    """Return whether a resize adds this node, so that its learner replaces no voter."""
    resize = open_resize(view)
    return resize is not None and name in resize.add


def replacing_learners(view: ClusterView) -> list[Member]:
    """Return the learners that are to replace a voter. There is at most one."""
    return [learner for learner in view.configuration.learners if not is_added(view.name_of(learner), view)]


def plan_resize(target: NodeList, who: str, why: str, view: ClusterView) -> ProposeChange:
    """Return the proposal that starts a resize."""
    who, why = who[:TEXT_MAX], why[:TEXT_MAX]
    action = AuditAction(Code.RESIZE_PLANNED, nodes=tuple(target.names), who=who, why=why)
    audit = Audit(f"resize to {', '.join(target.names)} planned ({attribution(who, why)})", action)
    return proposal(view.configuration, ListChange("plan", "", 0, who=who, why=why, nodes=target), audit)


def undo_resize(generation: int, who: str, why: str, view: ClusterView) -> ProposeChange:
    """Return the proposal that keeps the current voters in a list of this generation, which retires the new nodes."""
    who, why, configuration = who[:TEXT_MAX], why[:TEXT_MAX], view.configuration
    names = set(map(view.name_of, configuration.voters))
    nodes = NodeList(generation, tuple(spec for spec in view.current_nodes().nodes if spec.name in names))
    without = Configuration(configuration.voters, learners=tuple(replacing_learners(view)))
    change = ListChange("undo", "", 0, who=who, why=why, nodes=nodes)
    action = AuditAction(Code.RESIZE_UNDONE, who=who, why=why)
    return proposal(without, change, Audit(f"resize undone ({attribution(who, why)})", action))
