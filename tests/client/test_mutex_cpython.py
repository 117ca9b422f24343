"""CPython's own lock tests. Debian and conda-forge leave them out, so any Python on PATH that has them runs them."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.needs import missing
from ticketing.testing import TemporaryNode

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
HAS_THE_TESTS = "import sys, test.lock_tests; sys.exit(sys.version_info < (3, 11))"


@pytest.fixture(scope="module")
def python():
    on_path = (shutil.which("python3", path=folder) for folder in os.get_exec_path())
    for each in filter(None, (sys.executable, *on_path)):
        if subprocess.run([each, "-c", HAS_THE_TESTS], capture_output=True, check=False).returncode == 0:
            return each
    return missing("no python3 on PATH has CPython's tests (Debian: apt-get install libpython3.11-testsuite)")


@pytest.fixture(scope="module")
def node():
    with TemporaryNode() as node:
        yield node


@pytest.mark.parametrize("suite", ["LockTests", "RLockTests"])
def test_cpythons_own_tests_pass(python, node, suite):
    command = [python, "-m", "tests.client.cpython_lock_tests", node.config, suite]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
