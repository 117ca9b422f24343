"""Plants a bug and shows which check catches it. The manual quotes this output, so it has no seed or time."""

import time
from concurrent.futures import Executor

from tests.sim.mutants import seeds
from tests.sim.mutants.candidates import next_batch
from tests.sim.mutants.mutant import Mutant
from tests.sim.mutants.search import Catch, first_catch, workers


def show(mutants: list[Mutant], minutes: float, *, verbose: bool = False) -> bool:
    """Return whether each mutant was caught in time, by a run that passes without it."""
    until_s = time.monotonic() + minutes * 60
    caught = True
    with workers(1) as pool:
        for mutant in mutants:
            print(f"Planted in {mutant.file}: {mutant.why}.", flush=True)
            caught &= _report(_search(pool, mutant, until_s), verbose=verbose)
    return caught


def _search(pool: Executor, mutant: Mutant, until_s: float) -> Catch | None:
    """Begin with the recorded seed. A change to the product may have made it harmless."""
    entry = seeds.load().get(mutant.name, seeds.Recorded())
    batch = [] if entry.seed is None else [entry.seed]
    while time.monotonic() < until_s:
        if catch := pool.submit(first_catch, mutant, batch, until_s).result():
            return catch
        batch = next_batch(mutant, entry)
    return None


def _report(catch: Catch | None, *, verbose: bool) -> bool:
    if catch is None:
        print("Not caught in time. Try again with more --minutes.")
        return False
    if catch.unmutated_failure:
        print(f"Seed {catch.seed} fails without the bug too, so fix that first: {catch.unmutated_failure}")
        return False
    print(f'Caught by the check "{catch.rule}".')
    if verbose:
        print(f"Seed {catch.seed}: {catch.failure}")
    print("The same run passes without the bug.")
    return True
