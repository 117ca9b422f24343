"""The release packages and a cluster, for the tests that install a package as a user would."""

import atexit
import contextlib
import functools
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest

from tests.support.own_network import shared_network
from ticketing.operate.local.cluster import DevCluster
from tools.dist import BUILDERS


@contextlib.contextmanager
def registries():
    """Let child processes download packages."""
    with shared_network(), pytest.MonkeyPatch.context() as patch:
        # tests/conftest.py empties the CA bundle, which uv does not accept.
        if os.environ.get("SSL_CERT_FILE") == os.devnull:
            patch.delenv("SSL_CERT_FILE")
            patch.setenv("UV_SYSTEM_CERTS", "1")
        yield


def run(*command, **options):
    """Return the output of a command that must succeed."""
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=600, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@functools.cache
def dist(language):
    """Return the directory with a language's packages: the one that `make dist` names in TESTS_DIST, or a new build."""
    if built := os.environ.get("TESTS_DIST"):
        return Path(built).resolve()
    folder = Path(tempfile.mkdtemp(prefix="ticketing-dist-"))
    atexit.register(shutil.rmtree, folder)
    with tempfile.TemporaryDirectory() as work, registries():
        BUILDERS[language](Path(work), folder)
    return folder


def run_on_a_cluster(*command, cwd):
    """Return the output of a program that finds three running nodes through TICKETING_CONFIG."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("TICKETING_")}
    with DevCluster(3) as cluster:
        cluster.wait_for(cluster.view, "the cluster", 120)
        return run(*command, cwd=cwd, env=environment | {"TICKETING_CONFIG": str(cluster.config)})
