"""Installs the published 0.3.0 client in a separate folder, because our alias package has the same import name."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from benchmarks.systems.processes import PROJECT

PACKAGE = "ticketing==0.3.0"
TOOLS = PROJECT / ".bench"
"""The folder for everything that benchmarks install."""


def published_client() -> Path:
    """The folder with the package; installed on the first call."""
    folder = TOOLS / "published"
    if not (folder / "saro_ticketing").is_dir():
        command = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--target", str(folder)]
        subprocess.run([*command, PACKAGE], check=True)
    return folder
