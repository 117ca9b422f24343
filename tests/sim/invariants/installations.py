"""Check that a replaced or removed installation never becomes a member again."""

from collections.abc import Callable

from tests.sim.world import Violation
from ticketing.server.node.settings import NodeList, NodeSpec
from ticketing.server.node.state.members import MemberRecord
lazy from tests.sim.process import Process


def is_retired(spec: NodeSpec, nodes: NodeList) -> bool:
    """An independent version of `NodeList.retires`."""
    listed = [other.generation for other in nodes.nodes if other.name == spec.name]
    if listed:
        return listed[0] != spec.generation < nodes.generation
    return spec.generation <= nodes.generation


class Installations:
    def __init__(self) -> None:
        self.spec_at: Callable[[str], NodeSpec]
        """Returns the installation at a peer address."""
        self.committed: list[NodeList] = []
        """Every list that any domain has committed."""
        self._binding: NodeList | None = None
        """The list that the newest domain must respect."""
        self._admitted: set[tuple[str, int]] = set()

    def domain_formed(self, known: NodeList) -> None:
        """A list binds a new domain unless it was lost with all the nodes that knew it."""
        self._binding = known

    def check(self, process: Process) -> None:
        """Check the members of the newest domain when they first appear."""
        state = process.node.state
        for record in state.members.records:
            if (state.domain.domain_id, record.node_id) not in self._admitted:
                self._admitted.add((state.domain.domain_id, record.node_id))
                self._check_new(process, record)
        nodes = state.members.nodes
        if nodes is not None and nodes not in self.committed:
            self.committed.append(nodes)
        if nodes is not None and (self._binding is None or nodes.generation > self._binding.generation):
            self._binding = nodes

    def _check_new(self, process: Process, record: MemberRecord) -> None:
        if self._binding is not None and is_retired(self.spec_at(record.peer), self._binding):
            raise Violation("a retired host stays out", f"{process.name} admits {record}: {self._binding}")
