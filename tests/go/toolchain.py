"""Runs the Go toolchain for tests."""

import shutil
import subprocess
from pathlib import Path

from tests.operations.needs import missing
from tests.own_network import shared_network

PROJECT = Path(__file__).parents[2]


def run_with_go(command, folder):
    """Run a command that needs Go, and may download modules."""
    if shutil.which("go") is None:
        missing("Go is not installed")
    with shared_network():
        done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=600, check=False)
    assert done.returncode == 0, done.stderr
