"""Runs simulator seeds on mutated source, in worker processes. No file is changed or copied."""

import functools
import gc
import importlib
import multiprocessing
import re
import signal
import sys
import time
from collections.abc import Container, Iterable
from concurrent.futures import ProcessPoolExecutor
from importlib.machinery import PathFinder, SourceFileLoader
from pathlib import Path
from typing import NamedTuple

from tests.sim.campaign import init_worker
from tests.sim.mutants.mutant import ROOT, Mutant

RELOADED = re.compile(r"ticketing\b|tests\.(?!sim\.mutants\b)")
"""The modules that each mutant gets its own copy of. The simulator's checks import helpers from other suites."""
SEED_CPU_S = 30
"""A mutant can make the node loop for ever. Such a run is abandoned and catches nothing."""


class Catch(NamedTuple):
    seed: int
    rule: str
    failure: str
    unmutated_failure: str
    """Not empty if the seed also fails without the mutant, which is a bug in the product or the simulator."""


def workers(count: int) -> ProcessPoolExecutor:
    """Return a pool for `first_catch`."""
    return ProcessPoolExecutor(count, multiprocessing.get_context("fork"), init_worker)


def first_catch(
    mutant: Mutant, seeds: Iterable[int], until_s: float = float("inf"), passing: Container[int] = ()
) -> Catch | None:
    """Run seeds until one catches the mutant, or until the monotonic time `until_s`. Other failures are skipped.

    The catching seed runs again without the mutant, unless it is in `passing`. Call this only in a worker: it
    replaces the process's copy of the product.
    """
    run_seed = _load(mutant, mutant.judge)
    for seed in seeds:
        if time.monotonic() > until_s:
            break
        result = _run(run_seed, seed)
        if mutant.is_caught_by(result.rule):
            unmutated_failure = "" if seed in passing else _unmutated_failure(seed, mutant.judge)
            return Catch(seed, result.rule, result.failure, unmutated_failure)
    return None


@functools.cache
def _unmutated_failure(seed: int, judge: str) -> str:
    return _run(_load(None, judge), seed).failure


def _run(run_seed, seed: int):
    def abandon(*_signal):
        raise TimeoutError(f"the run took more than {SEED_CPU_S} s of CPU time")

    signal.signal(signal.SIGVTALRM, abandon)
    signal.setitimer(signal.ITIMER_VIRTUAL, SEED_CPU_S)
    try:
        return run_seed(seed)
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)


def _load(mutant: Mutant | None, judge: str):
    """Import the product and the judge again, with the mutant applied, and return their `run_seed`."""
    for name in [name for name in sys.modules if RELOADED.match(name)]:
        del sys.modules[name]
    # A mutant's finalizers may raise. That must not fail a run of the next mutant.
    sys.unraisablehook = lambda _raised: None
    gc.collect()
    # The importer stays installed, because the product imports some modules on first use.
    sys.meta_path[:] = [_Importer(mutant), *(f for f in sys.meta_path if not isinstance(f, _Importer))]
    return importlib.import_module(judge).run_seed


class _Importer(NamedTuple):
    mutant: Mutant | None

    def find_spec(self, name, path=None, target=None):
        if not RELOADED.match(name):
            return None
        spec = PathFinder.find_spec(name, path or [str(ROOT)])
        if spec is not None and spec.origin is not None:
            mutated = self.mutant is not None and Path(spec.origin) == ROOT / self.mutant.file
            spec.loader = _Loader(name, spec.origin)
            spec.loader.code = _compile(spec.origin, self.mutant if mutated else None)
        return spec


class _Loader(SourceFileLoader):
    def get_code(self, fullname):
        return self.code


@functools.cache
def _compile(path: str, mutant: Mutant | None):
    source = Path(path).read_text() if mutant is None else mutant.mutated(ROOT)
    return compile(source, path, "exec", dont_inherit=True)
