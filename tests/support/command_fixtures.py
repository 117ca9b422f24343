"""Fixtures for the tests that run commands in their own process."""

import os

import pytest

from tests.support.fake_admin import node_status, running
from ticketing.cli.main import main
from ticketing.operate.local.cluster import DevCluster


@pytest.fixture
def isolated(tmp_path, monkeypatch):
    """An empty working directory, with the user's own configuration hidden."""
    for name in list(os.environ):
        if name.startswith(("TICKETING_", "XDG_CONFIG_HOME")) and not name.startswith("TICKETING_TESTS"):
            monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def fake_admin(isolated, tmp_path, monkeypatch):
    """The admin APIs of three healthy nodes, with their cluster directory as the working directory."""
    with running() as found:
        found.statuses(node_status(1), node_status(2), node_status(3))
        found.on("GET", "/v1/checksum", {"index": "40", "checksum": "00112233445566ff", "held": 2})
        monkeypatch.chdir(found.write_files(tmp_path / "cluster"))
        yield found


@pytest.fixture
def run_cli(capsys):
    """Run a command in this process and return its exit code, standard output and standard error."""
    return lambda *words: (main(words), *capsys.readouterr())


@pytest.fixture(scope="module")
def standalone():
    """A real standalone node that is serving."""
    with DevCluster(1) as cluster:
        cluster.wait_for(cluster.view, "the node", within_s=60)
        yield cluster
