"""A real node with hooks that show Raft's output to an observer."""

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
    """Receives the hooks of all processes in a run."""

    def before_output(self, process: Process, output: Output) -> None:
        """Called before the node executes one Raft output."""
        ...

    def applied(self, process: Process, entry: Entry) -> None:
        """Called after each applied entry."""
        ...

    def after_output(self, process: Process) -> None:
        """Called after the node has executed the output."""
        ...

    def after_iteration(self, process: Process) -> None:
        """Called after each iteration."""
        ...


class ObservedNode(InspectedNode):
    """The hooks do not change the node's behaviour."""

    def __init__(self, settings: NodeSettings, shell: SimShell, process: Process, observer: Observer) -> None:
        super().__init__(settings, shell)
        iteration = self.iteration
        execute, work, apply = iteration.execute, iteration._work, iteration._applier.apply

        def observed_execute(member, output, now_ns):
            observer.before_output(process, output)
            again = execute(member, output, now_ns)
            observer.after_output(process)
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
        """This iteration had work. The observer resets the flag."""
        self.woken_by_time = False
        """A timer started this iteration. The observer resets the flag."""

    def tick(self) -> None:
        if not self.iteration._begun:
            self.woken_by_time = True
        super().tick()
