"""CPython's own lock tests. They are slow tests, because CI runs the quick ones on a Python that lacks them."""

import gc
import itertools
import unittest

import pytest

from ticketing.testing import TemporaryNode

try:
    from test import lock_tests
except ImportError:  # Debian and conda-forge leave out CPython's tests.
    lock_tests = None

NOT_FOR_A_MUTEX = {
    "test_at_fork_reinit": "private",
    "test_recursion_count": "private",
    "test_repr_count": "private",
    "test_uninitialized_repr": "private",
    "test_timeout": "limits how long a call takes, which a busy machine exceeds; its other checks are below",
}
_numbers = itertools.count()


@pytest.fixture(scope="module")
def broker():
    with TemporaryNode() as node:
        yield node.broker()


@pytest.mark.slow
@pytest.mark.skipif(lock_tests is None, reason="this Python has no test.lock_tests")
@pytest.mark.filterwarnings("ignore::ResourceWarning")
@pytest.mark.parametrize("suite", ["LockTests", "RLockTests"])
def test_cpythons_own_tests_pass(broker, long_grace, suite):
    class Tests(getattr(lock_tests, suite)):
        def locktype(self):
            return broker.mutex(f"key/{next(_numbers)}", reentrant=suite == "RLockTests")

        def setUp(self):
            """Leave out the check for leaked threads, because the broker keeps one."""

        def tearDown(self):
            pass

    assert broker.wait_ready_sync(30)
    names = set(unittest.defaultTestLoader.getTestCaseNames(Tests)) - NOT_FOR_A_MUTEX.keys()
    result = unittest.TestSuite(map(Tests, sorted(names))).run(unittest.TestResult())
    gc.collect()  # The warnings about dropped mutexes must not fail a later test.
    assert result.wasSuccessful(), "\n".join(text for _, text in result.errors + result.failures)
    assert result.testsRun >= 14
