"""`broker.mutex()` behaves like `threading.Lock`, and keeps the rules in ticketing/client/mutex.py."""

import contextlib
import gc
import itertools
import threading
import warnings
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.waiting import until_sync
from ticketing import InvalidInputError, LeaseLost, LockTimeout, QueueFull, TicketBroker, TicketError
from ticketing.client.blocks import holds
from ticketing.testing import TemporaryNode

pytestmark = [pytest.mark.smoke, pytest.mark.usefixtures("long_grace")]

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
    monkeypatch.setattr(holds, "LOST_MAX", 2)
    mutex = broker.mutex(key)
    for _ in range(6):
        mutex.acquire()
        broker.release_sync(key, mutex.ticket.token)
    assert len(mutex._holds) == 3
    for _ in range(3):
        with pytest.raises(LeaseLost):
            mutex.release()


def test_a_thread_re_enters_through_another_object(broker, key):
    with broker.mutex(key, reentrant=True) as outer:
        with broker.mutex(key, reentrant=True, wait=0) as inner:
            assert inner.ticket is outer.ticket
        assert outer.locked()
        assert on_a_thread(outer.acquire, False) is False
    assert not outer.locked()


def lose(broker, mutex):
    assert broker.release_sync(mutex.ticket.key, mutex.ticket.token)


@contextlib.contextmanager
def wrapped(mutex):
    with mutex:
        yield


@pytest.mark.parametrize("form", [lambda mutex: mutex, wrapped, threading.Condition])
@pytest.mark.parametrize("gap", ["released", "released by another thread", "lost"])
def test_a_block_ends_the_grant_that_its_body_acquired_again(broker, key, form, gap):
    mutex = broker.mutex(key)
    with form(mutex):
        for _ in range(2):
            if gap == "lost":
                lose(broker, mutex)
            else:
                mutex.release() if gap == "released" else on_a_thread(mutex.release)
            assert mutex.acquire()
    assert not mutex.locked()
    assert not mutex._holds


@pytest.mark.parametrize("form", [lambda mutex: mutex, wrapped, threading.Condition])
def test_another_thread_may_acquire_again_for_a_block(broker, key, form):
    mutex = broker.mutex(key)
    with form(mutex):
        for elsewhere in (True, False, True):
            mutex.release()
            assert on_a_thread(mutex.acquire) if elsewhere else mutex.acquire()
            assert mutex.extend()
    assert not mutex.locked()
    assert not mutex._holds


@pytest.mark.parametrize("failure", [KeyError, RuntimeError, LeaseLost])
def test_a_block_that_did_not_get_the_key_back_frees_no_successor(broker, key, failure):
    mutex = broker.mutex(key)
    with pytest.raises(failure), mutex:  # noqa: PT012
        if failure is LeaseLost:
            lose(broker, mutex)
        with contextlib.suppress(LeaseLost):
            mutex.release()
        on_a_thread(mutex.acquire)
        if failure is KeyError:
            raise KeyError
        if failure is RuntimeError:
            assert not mutex.acquire(blocking=False)
    assert mutex.locked()
    mutex.release()


def test_the_user_of_a_fixture_may_release_and_acquire_again(broker, key):
    mutex = broker.mutex(key)
    fixture = wrapped.__wrapped__(mutex)
    next(fixture)
    mutex.release()
    mutex.acquire()
    next(fixture, None)
    assert not mutex.locked()


def test_blocks_and_calls_mix_as_on_an_rlock(broker, key):
    mutex = broker.mutex(key, reentrant=True)
    mutex.acquire()
    with mutex:
        mutex.release()
    with mutex, mutex:
        for call in (mutex.release, mutex.release, mutex.acquire, mutex.acquire):
            call()
    with contextlib.ExitStack() as stack:
        mutex.acquire()
        stack.push(mutex)
    with mutex:
        mutex.__exit__(None, None, None)
        mutex.__enter__()
    assert not mutex.locked()
    assert not mutex._holds


def test_a_block_that_a_watchdog_released_cannot_touch_its_successor(broker, key):
    mutex = broker.mutex(key)
    with pytest.raises(KeyError), mutex:  # noqa: PT012
        on_a_thread(mutex.release)
        on_a_thread(mutex.acquire)
        for call in (mutex.release, mutex.extend, lambda: mutex.ticket, threading.Condition(mutex).wait):
            with pytest.raises(RuntimeError, match="already released"):
                call()
        raise KeyError
    assert mutex.locked()
    mutex.release()


@pytest.mark.parametrize("reentrant", [False, True])
def test_a_loss_that_owned_has_reported_hinders_nothing(node, key, reentrant):
    broker = node.broker()
    mutex = broker.mutex(key, reentrant=reentrant)
    for _ in range(3):
        assert mutex.acquire()
        lose(broker, mutex)
        assert not mutex.owned()
    assert len(mutex._holds) == 1
    with broker.mutex(key, reentrant=reentrant):
        pass
    assert mutex.acquire()
    mutex.release() if reentrant else on_a_thread(mutex.release)
    assert not mutex.locked()
    assert broker.drain_sync(20)


@pytest.mark.parametrize("run", [lambda call: call(), on_a_thread])
def test_a_release_after_a_reported_loss_frees_no_successor(broker, key, run):
    mutex = broker.mutex(key)
    mutex.acquire()
    lose(broker, mutex)
    assert not mutex.owned()
    on_a_thread(mutex.acquire)
    for call in (mutex.extend, mutex.release):
        with pytest.raises(LeaseLost):
            run(call)
    assert mutex.locked()
    mutex.release()


@pytest.mark.parametrize("depth", [1, 2])
def test_a_conditions_wait_returns_only_with_the_key(broker, key, depth):
    def consume():
        with contextlib.ExitStack() as stack:
            for _ in range(depth):
                stack.enter_context(condition)
            entered.release()
            assert condition.wait(60)
            return mutex.ticket.token

    mutex = broker.mutex(key, wait=0, max_waiting=1, reentrant=depth > 1)
    condition, entered, consumers = threading.Condition(mutex), threading.Semaphore(0), []
    assert broker.wait_ready_sync(30)
    with ThreadPoolExecutor(2) as pool:
        for _ in range(2):
            consumers.append(pool.submit(consume))
            assert entered.acquire(timeout=30)
            until_sync(lambda: not mutex.locked(), "the consumer waits")
        with condition:
            condition.notify_all()
            until_sync(lambda: broker.inspect_sync(key).waiting == 2, "both consumers queue")
            token = mutex.ticket.token
        assert all(consumer.result(30) > token for consumer in consumers)
    assert not mutex.locked()
    assert not mutex._holds


def test_a_condition_over_a_reentrant_mutex_refuses_misuse(broker, key):
    condition = threading.Condition(broker.mutex(key, reentrant=True))
    with condition:
        with pytest.raises(RuntimeError, match="un-acquired"):
            on_a_thread(condition.notify)
        with broker.mutex(key, reentrant=True), pytest.raises(RuntimeError, match="another object"):
            condition.wait(0)
        assert not condition.wait(0)


def test_a_wait_that_fails_takes_neither_a_key_nor_a_notification(broker, key):
    mutex = broker.mutex(key)
    condition = threading.Condition(mutex)
    with ThreadPoolExecutor(1) as pool:
        with pytest.raises(LeaseLost), condition:  # noqa: PT012
            lose(broker, mutex)
            pool.submit(condition.acquire).result()
            condition.wait(60)
        assert mutex.locked()
        woken = pool.submit(condition.wait, 20)
        with condition:
            condition.notify()
        assert woken.result()
    mutex.release()


def test_a_wait_that_cannot_get_the_key_back_raises(node, key):
    broker = node.broker()
    mutex = broker.mutex(key)
    condition = threading.Condition(mutex)
    with ThreadPoolExecutor(1) as pool, pytest.raises(TicketError, match="clos"), condition:  # noqa: PT012
        pool.submit(broker.drain_sync, 20)
        while True:
            condition.wait(0.01)
    assert not mutex._holds


def test_a_read_lock_is_reentered_only_by_a_reader(broker, key):
    with broker.lock(key, shared=True) as reader:
        assert broker.mutex(key, reentrant=True).acquire(blocking=False) is False
        with broker.lock(key, shared=True, reentrant=True) as again:
            assert again is reader


def test_callers_in_a_conditions_wait_do_not_count_as_lost_holds(broker, key, monkeypatch):
    monkeypatch.setattr(holds, "LOST_MAX", 1)
    mutex, entered = broker.mutex(key), threading.Semaphore(0)
    condition = threading.Condition(mutex)

    def consume():
        with condition:
            entered.release()
            return condition.wait(60) and mutex.owned()

    with ThreadPoolExecutor(3) as pool:
        consumers = [pool.submit(consume) for _ in range(3)]
        assert all(entered.acquire(timeout=30) for _ in consumers)
        with condition:
            condition.notify_all()
            assert len(mutex._holds) == 4
        assert all(consumer.result(30) for consumer in consumers)
