"""The simulator catches a sample of the mutants. `make mutants` runs all of them."""

import pytest

from tests.mutants.catalog import MUTANTS
from tests.mutants.search import search

BY_NAME = {mutant.name: mutant for mutant in MUTANTS}
CAUGHT_EARLY = (
    "minority-commits",
    "acknowledged-before-appended",
    "gate-ignored",
    "second-in-queue",
    "token-twice",
)


def test_names_are_unique():
    assert len(BY_NAME) == len(MUTANTS)


@pytest.mark.parametrize("name", CAUGHT_EARLY)
def test_the_simulator_catches_the_mutant(name):
    assert search(BY_NAME[name], 0, 99, timeout_s=240).seed is not None, f"python -m tests.mutants {name}"
