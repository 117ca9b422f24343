"""Each mutant still applies to the source. `python -m tests.conformance.mutants` checks that each is caught."""

import pytest

from tests.conformance.mutants import MUTANTS

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_mutant_applies_and_compiles(mutant):
    compile(mutant.mutated_source(), mutant.file, "exec")


def test_names_are_unique():
    assert len({mutant.name for mutant in MUTANTS}) == len(MUTANTS)
