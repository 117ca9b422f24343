"""A real node with hooks that show Raft's output to an observer."""

from typing import Protocol

from tests.server.node.inspected import InspectedNode
from tests.sim import resumes
from tests.sim.shell import SimShell
from ticketing.server.node.apply import Applier
from ticketing.server.node.iteration import Iteration
from ticketing.server.node.settings import NodeSettings
from ticketing.server.raft.entry import Entry
from ticketing.server.raft.output import Output
lazy from tests.sim.process import Process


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

    def before_exit(self, process: Process) -> None:
        """Called when the node ends its process, which may be in the middle of an iteration."""
        ...

    def after_iteration(self, process: Process) -> None:
        """Called after each iteration."""
        ...


class ObservedIteration(Iteration):
    def execute(self, member, output, now_ns):
        self.observer.before_output(self.process, output)
        again = super().execute(member, output, now_ns)
        self.observer.after_output(self.process)
        return again

    def _work(self, now_ns):
        self.node.worked = True
        super()._work(now_ns)


class ObservedApplier(Applier):
    def apply(self, member, leader, entries, now_ns):
        again = False
        for entry in entries:
            again |= super().apply(member, leader, [entry], now_ns)
            self.observer.applied(self.process, entry)
        return again


class ObservedNode(InspectedNode):
    """The hooks do not change the node's behaviour."""

    def __init__(self, settings: NodeSettings, shell: SimShell, process: Process, observer: Observer) -> None:
        resumed = resumes.load(settings, shell)
        super().__init__(
            settings, shell, resumed, iteration_type=ObservedIteration, applier_type=ObservedApplier
        )
        for part in (self.iteration, self.iteration._applier):
            part.node, part.process, part.observer = self, process, observer
        self.worked = False
        """This iteration had work. The observer resets the flag."""
        self.woken_by_time = False
        """A timer started this iteration. The observer resets the flag."""

    def tick(self) -> None:
        if not self.iteration._begun:
            self.woken_by_time = True
        super().tick()
