"""The node as it is, with everything shown that Raft tells it to do, as messages and not as bytes."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from tests.node.inspected import InspectedNode
from tests.sim.shell import SimShell
from ticketing.node.settings import NodeSettings
from ticketing.raft.core import Output
from ticketing.raft.types import Entry

if TYPE_CHECKING:
    from tests.sim.process import Process


class Observer(Protocol):
    """Who watches all processes of a run."""

    def carrying_out(self, process: Process, output: Output) -> None:
        """Raft's output of this turn, or of one pass of it; nothing of it has happened yet."""
        ...

    def applied(self, process: Process, entry: Entry) -> None:
        """One entry of it has been applied."""
        ...

    def carried_out(self, process: Process) -> None:
        """All of it has happened."""
        ...

    def after_turn(self, process: Process) -> None:
        """A turn is over."""
        ...


class ObservedNode(InspectedNode):
    """See the module. It changes nothing."""

    def __init__(self, settings: NodeSettings, shell: SimShell, process: Process, observer: Observer) -> None:
        super().__init__(settings, shell)
        iteration = self.iteration
        execute, work, apply = iteration.execute, iteration._work, iteration._applier.apply

        def observed_execute(member, output, now_ns):
            observer.carrying_out(process, output)
            again = execute(member, output, now_ns)
            observer.carried_out(process)
            return again

        def observed_work(now_ns):
            self.worked = True
            work(now_ns)

        def observed_apply(member, leader, entries, now_ns):
            again = False
            for entry in entries:
                again |= apply(member, leader, [entry], now_ns)
                observer.applied(process, entry)
            return again

        iteration.execute, iteration._work = observed_execute, observed_work
        iteration._applier.apply = observed_apply
        self.worked = False
        """Something was to be decided, sent or answered in this turn. Whoever watches takes it back."""
        self.woken_by_time = False
        """The present turn began with a tick: nothing had arrived. Whoever watches takes it back."""

    def tick(self) -> None:
        if not self.iteration._begun:
            self.woken_by_time = True
        super().tick()
