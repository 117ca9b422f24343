"""Run one suite of CPython's lock tests on the mutex."""

import itertools
import runpy
import sys
import unittest

from ticketing import TicketBroker
from ticketing.common.units import SECOND

NOT_FOR_A_MUTEX = {
    "test_at_fork_reinit": "private",
    "test_recursion_count": "private",
    "test_repr_count": "private",
    "test_uninitialized_repr": "private",
    "test_timeout": "limits how long a call takes, which a busy machine exceeds; test_mutex.py has its other checks",
}


def run(broker, source, suite):
    numbers = itertools.count()

    class Tests(runpy.run_path(source)[suite]):
        def locktype(self):
            return broker.mutex(f"{suite}/{next(numbers)}", reentrant=suite == "RLockTests")

        def setUp(self):
            """Leave out the check for leaked threads, because the broker keeps one."""

        def tearDown(self):
            pass

    names = set(unittest.defaultTestLoader.getTestCaseNames(Tests)) - NOT_FOR_A_MUTEX.keys()
    # Other tests drop a held mutex, and that warning starts the log's thread, which would count as a leak.
    ordered = sorted(names, key=lambda name: (name != "test_thread_leak", name))
    return unittest.TextTestRunner().run(unittest.TestSuite(map(Tests, ordered)))


def main(source, config, suite):
    # As the fixture `long_grace` does, so that a busy machine does not turn a short wait into an outage.
    for name, module in sys.modules.copy().items():
        if name.startswith("ticketing.client.") and "GRACE_NS" in vars(module):
            module.GRACE_NS = 10 * SECOND
    with TicketBroker.from_config(config) as broker:
        assert broker.wait_ready_sync(30)
        result = run(broker, source, suite)
    assert result.wasSuccessful()
    assert result.testsRun - len(result.skipped) >= 14


if __name__ == "__main__":
    main(*sys.argv[1:])
