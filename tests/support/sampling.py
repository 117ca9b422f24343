"""CI runs a sample of each long search. The other cases are marked `exhaustive`, and run before a release."""

import os

import pytest

EXHAUSTIVE = bool(os.environ.get("TICKETING_TESTS_EXHAUSTIVE"))


def sample(cases, kept):
    """Return the parameters of a test with one argument. Those that are not in `kept` are marked `exhaustive`."""
    assert all(case in cases for case in kept), f"the sample {kept} names a case that does not exist"
    return [case if case in kept else pytest.param(case, marks=pytest.mark.exhaustive) for case in cases]
