"""CPython's own lock tests. If this Python's build leaves them out, it runs those of Debian's Python."""

import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from tests.support.needs import missing
from ticketing.testing import TemporaryNode

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]


@pytest.fixture(scope="module")
def source():
    own = Path(sysconfig.get_path("stdlib")).glob("test/lock_tests.py")
    found = [*own, *Path("/usr/lib").glob("python3*/test/lock_tests.py")]
    return found[0] if found else missing("CPython's tests are not installed; .ci/install-packages has them")


@pytest.fixture(scope="module")
def node():
    with TemporaryNode() as node:
        yield node


@pytest.mark.parametrize("suite", ["LockTests", "RLockTests"])
def test_cpythons_own_tests_pass(source, node, suite):
    command = [sys.executable, "-m", "tests.client.cpython_lock_tests", source, node.config, suite]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
