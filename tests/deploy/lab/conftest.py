"""Fixtures of the lab."""

import contextlib
import shutil

import pytest

from tests.deploy.lab import layers
from tests.deploy.lab.machines import require_kernel_support, running_machines
from tests.deploy.lab.operator import HOSTS, OPERATOR, Operator
from tests.support.runbook import code_blocks

# Those tests run only when they are named, as `make test-kubernetes` and `make test-machines` do.
collect_ignore = ["emulated", "kubernetes"]


@pytest.fixture(scope="session")
def installation(tmp_path_factory):
    """Return the layers of a machine on which the working tree, or a commit, is installed as install.md says."""
    folder = tmp_path_factory.mktemp("installed")
    require_kernel_support(folder)
    commands, stacks = code_blocks("install", "Install the program", "sh")[0], {}

    def install(commit=None):
        if commit not in stacks:
            stacks[commit] = layers.installed(folder / (commit or "current"), commands, commit)
        return stacks[commit]

    yield install
    shutil.rmtree(folder)


@pytest.fixture(scope="session")
def systemd_cluster(installation, tmp_path_factory):
    """Return a context manager that follows set-up.md, and yields the operator of the healthy cluster."""

    @contextlib.contextmanager
    def set_up(commit=None, init="ticketing init", *, finished=True):
        folder, names = tmp_path_factory.mktemp("machines"), [OPERATOR, *HOSTS.values()]
        with running_machines(folder, names, installation(commit)) as machines:
            operator = Operator(machines)
            operator.follow("set-up", "Create the configuration", {"ticketing init": init})
            if not finished:
                operator.remove_cluster_version()
            operator.prepare("a.example", "b.example", "c.example")
            operator.follow("set-up", "Start the cluster")
            yield operator

    return set_up
