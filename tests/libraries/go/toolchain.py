"""Runs the Go toolchain for tests."""

import subprocess
from pathlib import Path

from tests.conformance.library import go_library
from tests.support.needs import missing
from tests.support.own_network import shared_network

PROJECT = Path(__file__).parents[3]


def run_with_go(command, folder):
    """Run a command that needs Go, and may download modules."""
    if not go_library().command:  # A built driver shows that Go is installed and new enough.
        missing(go_library().missing, optional=True)
    with shared_network():
        done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=600, check=False)
    assert done.returncode == 0, done.stderr
