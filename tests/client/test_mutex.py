"""`broker.mutex()` behaves like `threading.Lock`, and keeps the rules in ticketing/client/mutex.py."""

import contextlib
import functools
import gc
import itertools
import threading
import unittest
import warnings
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.interrupts import Interrupter, arrives
from tests.support.waiting import until_sync
from ticketing import InvalidInputError, LeaseLost, LockTimeout, QueueFull, TicketBroker, TicketError
from ticketing.client import mutex as mutex_module
from ticketing.testing import TemporaryNode

try:
    from test import lock_tests
except ImportError:  # Debian and conda-forge leave out CPython's tests.
    lock_tests = None

pytestmark = pytest.mark.process

NOT_FOR_A_MUTEX = {
    "test__is_owned": "private",
    "test_at_fork_reinit": "private",
    "test_recursion_count": "private",
    "test_release_save_unacquired": "private",
    "test_repr_count": "private",
    "test_uninitialized_repr": "private",
    "test_timeout": "limits how long a call takes, which a busy machine exceeds; its other checks are below",
}
_numbers = itertools.count()


@pytest.fixture(scope="module")
def node():
    with TemporaryNode() as node:
        yield node


@pytest.fixture(scope="module")
def broker(node):
    return node.broker()


@pytest.fixture
def key():
    yield f"key/{next(_numbers)}"
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # about a mutex that a test has dropped
        gc.collect()


def on_a_thread(function, *arguments):
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(function, *arguments).result()


@pytest.mark.skipif(lock_tests is None, reason="this Python has no test.lock_tests")
@pytest.mark.filterwarnings("ignore::ResourceWarning")
@pytest.mark.parametrize("suite", ["LockTests", "RLockTests"])
def test_cpythons_own_tests_pass(broker, key, suite):
    class Tests(getattr(lock_tests, suite)):
        def locktype(self):
            return broker.mutex(f"{key}/{next(_numbers)}", reentrant=suite == "RLockTests")

        def setUp(self):
            """Leave out the check for leaked threads, because the broker keeps one."""

        def tearDown(self):
            pass

    assert broker.wait_ready_sync(30)
    names = set(unittest.defaultTestLoader.getTestCaseNames(Tests)) - NOT_FOR_A_MUTEX.keys()
    result = unittest.TestSuite(map(Tests, sorted(names))).run(unittest.TestResult())
    assert result.wasSuccessful(), "\n".join(text for _, text in result.errors + result.failures)
    assert result.testsRun >= 14


def test_a_held_key_is_false_or_a_timeout(broker, key):
    with broker.mutex(key) as mine:
        other = broker.mutex(key, wait=0.01)
        assert (mine.owned(), on_a_thread(mine.owned), other.owned(), other.locked()) == (
            True,
            False,
            False,
            True,
        )
        for options in ({}, {"blocking": False}, {"timeout": 0.01}, {"blocking_timeout": 0.01}):
            assert other.acquire(**options) is False
        with pytest.raises(LockTimeout), other:
            pass
    assert not mine.locked()


def test_bad_arguments_are_refused(broker, key):
    mutex = broker.mutex(key)
    for options in (
        {"blocking": False, "timeout": 1},
        {"timeout": -100},
        {"timeout": 1, "blocking_timeout": 1},
    ):
        with pytest.raises(ValueError, match="timeout"):
            mutex.acquire(**options)
    with pytest.raises(OverflowError):
        mutex.acquire(timeout=threading.TIMEOUT_MAX + 1)
    assert mutex.acquire(timeout=threading.TIMEOUT_MAX)
    mutex.release()
    for make in (lambda: broker.mutex("a b"), lambda: broker.mutex(key, lease=600)):
        with pytest.raises(InvalidInputError):
            make()
    for call in (mutex.release, mutex.extend, lambda: mutex.ticket):
        with pytest.raises(RuntimeError, match="does not hold"):
            call()


@pytest.mark.parametrize("options", [{"blocking": False}, {"timeout": 0.05}])
def test_an_outage_raises(options):
    with TicketBroker(["127.0.0.1:1"]) as broker, pytest.raises(TicketError) as failure:
        broker.mutex("key").acquire(**options)
    assert failure.value.unavailable


def test_a_full_queue_is_false_only_for_a_caller_that_expects_it(broker, key):
    mutex = broker.mutex(key, max_waiting=1)
    with ThreadPoolExecutor(1) as thread:
        with broker.lock(key):
            waiter = thread.submit(mutex.acquire)
            until_sync(lambda: broker.inspect_sync(key).waiting, "one call waits")
            assert mutex.acquire(timeout=60) is False
            with pytest.raises(QueueFull):
                mutex.acquire()
        assert waiter.result()
    mutex.release()


@pytest.mark.parametrize("late", ["the holder", "another thread"])
def test_a_late_release_does_not_free_the_successor(broker, node, key, late):
    mutex = broker.mutex(key)
    mutex.acquire()
    node.expire(key)
    on_a_thread(mutex.acquire)
    with pytest.raises(LeaseLost):
        mutex.release() if late == "the holder" else on_a_thread(mutex.release)
    assert mutex.locked()
    mutex.release()
    assert not mutex.locked()


def test_extend_restarts_the_lease_and_reports_a_loss(broker, node, key):
    mutex = broker.mutex(key, auto_extend=False)
    mutex.acquire()
    assert mutex.extend(200)
    assert mutex.reacquire()
    assert mutex.ticket.conservative_remaining() > 30
    node.expire(key)
    with pytest.raises(LeaseLost):
        mutex.extend()
    assert not mutex.owned()
    with pytest.raises(LeaseLost):
        mutex.release()


def test_lost_grants_that_nobody_releases_do_not_pile_up(broker, key, monkeypatch):
    monkeypatch.setattr(mutex_module, "LOST_MAX", 2)
    mutex = broker.mutex(key)
    for _ in range(6):
        mutex.acquire()
        broker.release_sync(key, mutex.ticket.token)
    assert len(mutex._holds) == 3
    for _ in range(3):
        with pytest.raises(LeaseLost):
            mutex.release()


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_a_collected_mutex_releases_its_key(broker, key):
    broker.mutex(key).acquire()
    gc.collect()
    assert broker.mutex(key).acquire(timeout=20)


def test_a_thread_re_enters_through_another_object(broker, key):
    with broker.mutex(key, reentrant=True) as outer:
        with broker.mutex(key, reentrant=True, wait=0) as inner:
            assert inner.ticket is outer.ticket
        assert outer.locked()
        assert on_a_thread(outer.acquire, False) is False
    assert not outer.locked()


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_a_signal_at_any_point_of_a_with_statement_releases(node, key):
    def work():
        with mutex:
            pass

    with contextlib.closing(node.broker(direct_connections=0)) as broker:
        mutex, kept = broker.mutex(key), []
        work()
        for point in itertools.count():
            interrupter = Interrupter(point, TimeoutError())
            kept.append(arrives(interrupter, functools.partial(interrupter.run, work)))
            if interrupter.raised_in is None:
                break
            until_sync(lambda: not mutex.locked(), interrupter.raised_in, step_s=0.001)
            assert not mutex._holds, interrupter.raised_in
    assert point > 50
