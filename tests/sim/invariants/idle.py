"""Check that a node does not spin."""

from tests.sim.world import S, Violation
lazy from tests.sim.process import Process

IDLE_MAX = 300
"""The limit on idle timer iterations per second. Housekeeping and Raft need 20 each, and polling expiries in flight
needs 200. Iterations that wait for proposal budget are exempt.
"""


class Idle:
    """Counts one process's idle iterations."""

    __slots__ = ("_acts", "_applied", "_count", "_second")

    def __init__(self) -> None:
        self._second = -1
        self._count = 0
        self._acts = 0
        self._applied = -1

    def after_iteration(self, process: Process) -> None:
        """Call after each iteration that a timer started."""
        node = process.node
        acts, raft = process.shell.acts, node.raft
        applied = -1 if raft is None else raft.applied_index
        idle = acts == self._acts and applied == self._applied
        self._acts, self._applied = acts, applied
        lead = node.lead
        if (
            not idle
            or node.snapshots.busy
            or node._discarded
            or node.leadership.closing
            or node.iteration.work_left
            or (lead is not None and lead.lock_manager.proposals.ends_blocked)
        ):
            return
        second = process.world.now // S
        if second != self._second:
            self._second, self._count = second, 0
        self._count += 1
        if self._count > IDLE_MAX:
            raise Violation("no busy polling", f"{process.name} had {self._count} within a second")
