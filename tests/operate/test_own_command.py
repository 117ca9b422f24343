"""Processes that the command starts import nothing from the user's current directory."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.cli_process import TIMEOUT_S
from ticketing.operate.process_control import own_command

ROOT = Path(__file__).parents[2]


@pytest.mark.process
def test_nodes_and_gateway_start_beside_packages_with_our_names(isolated, tmp_path):
    for name in ("ticketing", "email", "calendar", "aiohttp"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "__init__.py").write_text("raise SystemExit('imported from the project')")
    words = own_command("dev", "--nodes", "1", "--http", "--json")
    with subprocess.Popen(words, stdout=subprocess.PIPE) as dev:
        try:
            assert json.loads(dev.stdout.readline())["http"].startswith("http://")
        finally:
            dev.terminate()
        assert dev.wait(TIMEOUT_S) == 0


def test_checkout_that_is_not_installed_starts_its_own_copy(monkeypatch):
    monkeypatch.chdir(ROOT)
    # -S hides the installed copy.
    words = [sys.executable, "-S", *own_command("acquire")[1:]]
    assert "the key is missing" in subprocess.run(words, capture_output=True, text=True).stderr
