"""The manual's recipes that copy secrets leave nothing that others can read or that git stages."""

import os
import re
import subprocess
from pathlib import Path

import pytest

from tests.support.runbook import code_blocks, commands, section

pytestmark = pytest.mark.slow

LOST = "If the cluster directory is lost"


@pytest.fixture
def home(tmp_path, run_cli):
    """A home directory that is also a git repository, and that holds a cluster directory."""
    assert run_cli("init", "--tls", "--dir", str(tmp_path / "home/ticketing-cluster"))[0] == 0
    shell(tmp_path / "home", "git init -q")
    return tmp_path / "home"


def shell(home: Path, script: str) -> str:
    variables = {"PATH": os.environ["PATH"], "HOME": str(home), "TMPDIR": str(home.parent)}
    done = subprocess.run(
        ["bash", "-ec", script], cwd=home, env=variables, umask=0o022, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def assert_private(home: Path, copy: Path) -> None:
    assert copy.stat().st_mode & 0o077 == 0
    assert shell(home, "git add . && git ls-files") == ""


def test_the_backup_is_private_and_restores_a_private_directory(home):
    key = (home / "ticketing-cluster/ca/ca.key").read_bytes()
    for line in commands("cluster-directory", "Back up the cluster directory") * 2:
        shell(home, line.command)
    (archive,) = home.rglob("*.tgz")
    assert_private(home, archive)
    (unpack,) = re.findall(r"`(tar .*?)`", section("cluster-directory", LOST))
    shell(home, f"rm -r ticketing-cluster; {unpack}")
    assert (home / "ticketing-cluster/ca/ca.key").read_bytes() == key
    assert_private(home, home / "ticketing-cluster")


def test_the_copies_from_the_hosts_are_private_before_the_rebuild(home):
    prepare, fetch, *_ = commands("cluster-directory", LOST)
    ssh = "ssh() { tar -cC ../hosts --exclude=state node-1; }"
    shell(home, f"mv ticketing-cluster ../hosts; mkdir ticketing-cluster; {ssh}; {prepare.command}")
    shell(home, f"{ssh}; {fetch.command}")
    assert (home / "ticketing-cluster/node-1/node.toml").exists()
    assert_private(home, home / "ticketing-cluster")


def test_a_teams_token_stays_private_if_kubernetes_refuses_the_secret(home):
    (block,) = code_blocks("kubernetes/credentials", "Give a team its own token", "sh")
    kubectl = 'kubectl() { [ "$1" = exec ] && "${@:4}"; }'
    shell(home, f"{kubectl}\n{block.replace('--prefix', '--files-only --prefix')}\ntrue")
    (copy,) = home.parent.glob("tmp.*/billing/client.toml")
    assert_private(home, copy.parents[1])
