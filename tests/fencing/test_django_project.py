"""The web guide's Django recipes work in a whole project."""

import subprocess
import sys

import pytest

from tests.support.source_tree import PROJECT


@pytest.mark.process
def test_the_guide_in_a_project(node, postgresql_url, monkeypatch):
    monkeypatch.setenv("TICKETING_CONFIG", str(node.config))
    monkeypatch.setenv("PGHOST", postgresql_url.query["host"])
    command = [sys.executable, "-m", "tests.fencing.django_project"]
    done = subprocess.run(command, cwd=PROJECT, capture_output=True, text=True, timeout=180, check=False)
    assert (done.returncode, "Ran 6 tests" in done.stderr) == (0, True), done.stderr
