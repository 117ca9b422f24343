"""Add the faults of applications to those of the nodes."""

from collections.abc import Callable
from functools import partial

from tests.sim.faults import Faults
from tests.sim.world import MS, S
lazy from tests.sim.library.application import Application
lazy from tests.sim.library.scenario import LibraryScenario

PAUSES_MS = (20, 300, 700, 700, 1500, 1500, 2500, 4500, 11_000)
SUSPENSIONS_MS = (1500, 2500, 4500, 6000)
CUTS_MS = (300, 1500, 1500, 4000, 4000, 12_000)
DELAYS_MS = (100, 400, 900)
DELAYED_FOR_NS = 3 * S
AIMS_AT_HANDSHAKE = 0.06
"""The probability of a fault during a handshake. Those are rarer than requests, so they get more faults."""
BREAKS_APART_NS = 10 * S
"""A gentle run lets a process recover from broken connections for this long."""


class ApplicationFaults(Faults):
    """The fault injector of a run with applications."""

    def __init__(self, scenario: LibraryScenario) -> None:
        super().__init__(scenario)
        self.began_ns: int | None = None
        self.broken_ns: dict[Application, int] = {}
        """When the connections of each application last broke."""
        self._aims = self.world.rng.choice((0.01, 0.03, 0.08))
        """The probability that a fault hits an application while its request or the reply is under way."""

    def begin(self) -> None:
        super().begin()
        self.began_ns = self.world.now
        self._hit_applications(self._break_connections, 0, 10)
        self._hit_applications(self._replace, 0, 0, 10)
        if not self._scenario.gentle:
            self._hit_applications(self._pause_application, 0, 10, 20)
            self._hit_applications(self._suspend, 0, 0, 5)
            self._hit_applications(self._cut_off, 0, 0, 15)
            self._hit_applications(self._delay_replies, 0, 0, 20)
        elif not self.swarm.standalone:
            self.every(20, self._restart_node)

    def aim(self, app: Application, in_handshake: bool) -> None:
        """Perhaps hit an application that has just sent something, before it can read the reply."""
        world = self.world
        if self.began_ns is None or self._scenario.gentle:
            return
        if not world.chance(AIMS_AT_HANDSHAKE if in_handshake else self._aims):
            return
        faults = [self._break_connections, self._pause_application] * 2 + [self._cut_off, self._delay_replies]
        fault = world.rng.choice(faults + [self._suspend] * (6 if in_handshake else 0))
        after_ns = (
            world.between(0, self.swarm.far) if in_handshake else world.rng.randrange(2 * self.swarm.far)
        )
        world.after(after_ns, partial(self._unless_healing, fault, app))

    def _unless_healing(self, fault: Callable[[Application], None], app: Application) -> None:
        if not self._scenario.healing:
            fault(app)

    def _hit_applications(self, fault: Callable[[Application], None], *rates: int) -> None:
        """Draw one of the rates per minute, and inject the fault into random applications."""
        choice = self.world.rng.choice
        self.every(choice(rates), lambda: fault(choice(self._scenario.running_apps())))

    def _ends(self) -> list[str]:
        return [*super()._ends(), *(app.name for app in self._scenario.running_apps())]

    def _restart_node(self) -> None:
        """Restart one node at a time, as a rolling upgrade does."""
        running = self._scenario.running()
        if len(running) == len(self.machines) and not any(each.stopping for each in running):
            self._victim().request_stop(again=True)

    def _replace(self, app: Application) -> None:
        """End a process, in order or by SIGKILL, and start another."""
        app.stopping = True
        if self.world.chance(0.5):
            app.kill()
        self._scenario.start_app()

    def _break_connections(self, app: Application) -> None:
        recovers = app in self.broken_ns and self.world.now < self.broken_ns[app] + BREAKS_APART_NS
        if not (self._scenario.gentle and recovers):
            self.broken_ns[app] = self.world.now
            app.host.break_connections(silently=self.world.chance(0.5))

    def _pause_application(self, app: Application) -> None:
        app.pause(self.world.rng.choice(PAUSES_MS) * MS)

    def _suspend(self, app: Application) -> None:
        """Pause a process, and drop its connections meanwhile, as the move of a virtual machine does."""
        app.pause(self.world.rng.choice(SUSPENSIONS_MS) * MS)

        def drop(paused: Application) -> None:
            paused.host.break_connections(silently=True)

        self.world.after(self.world.rng.randrange(S), partial(self._unless_healing, drop, app))

    def _cut_off(self, app: Application) -> None:
        for_ns = self.world.rng.choice(CUTS_MS) * MS
        self._partition(app.name, list(self.machines), both_ways=self.world.chance(0.7), for_ns=for_ns)

    def _delay_replies(self, app: Application) -> None:
        latency = self.network.latency
        delay_ns = self.world.rng.choice(DELAYS_MS) * MS
        paths = [(name, app.name) for name in self.machines]
        latency.update(dict.fromkeys(paths, (delay_ns // 2, delay_ns)))
        self.world.say("network", "slow", f"replies to {app.name} {delay_ns // MS} ms")

        def heal() -> None:
            for path in paths:
                latency.pop(path, None)

        self.world.after(DELAYED_FOR_NS, heal)
