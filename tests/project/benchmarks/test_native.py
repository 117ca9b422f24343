"""The benchmark of the native libraries still runs. No test here judges speed."""

import pytest

from benchmarks import page
from benchmarks.native import measure
from benchmarks.native.plan import REFERENCE, SPEED
from benchmarks.results import Results


@pytest.mark.slow
def test_the_reference_worker_gets_a_row():
    results = Results()
    measure.speed(results, rounds=1, seconds=1, languages=[REFERENCE])
    assert "| 64 callers | ticketing, 3 nodes; raw client |" in page.throughput(results, SPEED)
