"""Run one seed."""

import hashlib
import sys
import time
import traceback
from typing import NamedTuple

from tests.sim import fitness, majority, verdict
from tests.sim.controls import scenario as controls
from tests.sim.scenario import Scenario
from tests.sim.world import rule_of

VARIANT = 1_000_000
"""Seeds that differ by a multiple of this share their nodes, clients and fault rates, but not their events."""
SCENARIOS = (
    (controls.FIRST_SEED, controls.draw_scenario),
    (fitness.FIRST_SEED, fitness.FitnessScenario),
    (verdict.FIRST_SEED, verdict.VerdictScenario),
    (majority.FIRST_SEED, majority.MajorityScenario),
    (0, Scenario),
)
"""Each kind of run with its first seed."""


class Result(NamedTuple):
    """The outcome and statistics of one run."""

    seed: int
    failure: str
    """Empty if the run passed."""
    rule: str
    """The check that failed. Empty if the run passed or crashed."""
    events: int
    virtual_ns: int
    cpu_s: float
    grants: int
    elections: int
    conflicts: int
    changes: int
    snapshots: int
    resumes: int
    controls: int
    """Confirmed changes of pools and pauses."""
    digest: str = ""
    """The hash of the trace, if requested."""


class _Unraisable:
    """Collects exceptions from finalizers, which Python would only print.

    An object in a reference cycle may be finalized during a later run.
    """

    def __init__(self) -> None:
        self.found: list[str] = []
        self._former = sys.unraisablehook

    def __enter__(self) -> _Unraisable:
        sys.unraisablehook = self._note
        return self

    def __exit__(self, *_error: object) -> None:
        sys.unraisablehook = self._former

    def _note(self, raised: sys.UnraisableHookArgs) -> None:
        self.found.append(f"Unraisable: {raised.exc_value!r} in {raised.object!r}")


def run_seed(seed: int, *, log: bool = False, digest: bool = False, messages: bool = False) -> Result:
    """Run a seed. `log` prints the trace, `messages` adds peer messages to it, and `digest` hashes it."""
    began_s = time.process_time()
    summed = hashlib.sha256()

    def say(line: str) -> None:
        if log:
            print(line)
        summed.update(line.encode())

    kind = next(kind for first, kind in SCENARIOS if seed >= first)
    scenario = kind(seed % VARIANT, log=say if log or digest else None, messages=messages)
    if seed >= VARIANT:
        scenario.world.rng.seed(seed)
    failure = rule = ""
    with _Unraisable() as unraisable:
        try:
            scenario.run()
        except BrokenPipeError:
            raise
        except Exception as error:  # Any exception from a node fails the run.
            failure = f"{type(error).__name__}: {error}" if str(error) else type(error).__name__
            rule = rule_of(error)
            if log:
                traceback.print_exc(file=sys.stdout)
    failure = failure or "; ".join(unraisable.found)
    world, invariants = scenario.world, scenario.invariants
    return Result(
        seed,
        failure,
        rule,
        world.events,
        world.now,
        time.process_time() - began_s,
        len(scenario.history.holds),
        invariants.elections,
        invariants.conflicts,
        invariants.changes,
        invariants.snapshots,
        scenario.resumes.count,
        invariants.controls.confirmed if invariants.controls else 0,
        summed.hexdigest() if digest else "",
    )
