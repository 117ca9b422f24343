"""The generated reference pages match the code."""

import pytest

from tools import cli_reference, config_reference, metrics_reference


@pytest.mark.parametrize(
    "generator", [cli_reference, config_reference, metrics_reference], ids=lambda m: m.PAGE.name
)
def test_the_page_is_current(generator):
    assert generator.PAGE.read_text() == generator.render(), "run `make docs`"
