"""The Python samples of the guides that all libraries share print what their pages say."""

import pytest

from tests.support.runbook import examples

pytestmark = pytest.mark.process


@pytest.mark.parametrize("name", ["connect", "errors", "elections", "jobs/run-once"])
def test_a_sample_prints_what_the_page_says(apps, name):
    page = f"docs/guides/{name}.md"
    (source,), (output,) = (examples(page, language=kind) for kind in ("python", "text"))
    assert apps.python("-c", source) == output
