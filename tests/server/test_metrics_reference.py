"""The generated metrics reference matches the code."""

from tests.server.metrics_reference import PAGE, render


def test_reference_is_current():
    assert PAGE.read_text() == render(), "run: python -m tests.server.metrics_reference"
