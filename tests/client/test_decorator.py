"""A decorated function runs under its lock or is refused."""

import asyncio
import concurrent.futures
import contextlib
import functools

import pytest
lazy import dramatiq
lazy from celery import Celery
lazy from dramatiq.brokers.stub import StubBroker
lazy from huey import MemoryHuey

from ticketing import InvalidInputError, TicketBroker


@pytest.fixture
def broker(threaded):
    with TicketBroker([threaded.address]) as broker:
        yield broker


def generator():
    yield pytest.fail("it ran")


async def async_generator():
    yield pytest.fail("it ran")


async def coroutine():
    pytest.fail("it ran")


class Streams:
    def __call__(self):
        yield


@pytest.mark.parametrize(
    "function",
    [
        generator,
        async_generator,
        functools.partial(generator),
        functools.cache(generator),
        staticmethod(generator),
        contextlib.contextmanager(generator),
        contextlib.asynccontextmanager(async_generator),
        Streams(),
        Streams,
        property(len),
        7,
    ],
)
def test_lazy_function_is_refused_when_decorated(broker, function):
    with pytest.raises(InvalidInputError) as caught:
        broker.lock("key")(function)
    assert caught.value.field == "function"


@pytest.mark.parametrize("awaited", [False, True])
@pytest.mark.parametrize(
    "make",
    [
        generator,
        async_generator,
        coroutine,
        lambda: map(pytest.fail, ["it ran"]),
        lambda: asyncio.ensure_future(coroutine()),
        concurrent.futures.Future,
        contextlib.contextmanager(generator),
        contextlib.asynccontextmanager(async_generator),
    ],
)
async def test_lazy_result_is_refused(threaded, broker, make, awaited):
    async def asynchronous():
        return make()

    await asyncio.to_thread(broker.wait_ready_sync, 5)
    locked = broker.lock("key")(asynchronous if awaited else lambda: make())
    with pytest.raises(InvalidInputError, match="without the lock"):
        await locked()
    assert threaded.locks.holder(b"key") is None


async def test_every_kind_of_callable_holds_the_lock(threaded, broker):
    def held(number):
        return threaded.locks.holder(b"key/%d" % number) is not None

    lock, finished = broker.lock("key/{number}"), concurrent.futures.Future()
    finished.set_result(True)

    class Account:
        @lock
        @staticmethod
        async def static(number):
            return held(number)

        @lock
        @classmethod
        def of_class(cls, number):
            return cls is Account and held(number)

        async def __call__(self, number):
            return held(number)

    await asyncio.to_thread(broker.wait_ready_sync, 5)
    assert await Account().static(1)
    assert Account().of_class(2)
    assert await lock(Account())(3)
    assert await lock(functools.partial(Account.static.__wrapped__, number=4))()
    assert lock(lambda number: finished)(5) is finished


def test_annotation_may_name_a_class_that_is_not_defined_yet(broker):
    class Account:
        @broker.lock("account/{number}")
        def merge(self, number: int, other: Account) -> Account:
            return other

    assert Account().merge(1, None) is None


@pytest.mark.framework
def test_lock_above_a_celery_task_is_refused(broker):
    @Celery(set_as_current=False).task(shared=False)
    def task():
        pass

    with pytest.raises(InvalidInputError, match=r"below `@app\.task`"):
        broker.lock("key")(task)
    with pytest.raises(InvalidInputError, match=r"put `@broker\.once.* below `@app\.task`"):
        broker.once("key", hold=5)(task)


@pytest.mark.framework
@pytest.mark.parametrize("framework", ["huey", "dramatiq"])
def test_lock_above_another_task_object_is_refused(broker, framework):
    def report():
        pass

    task = MemoryHuey().task() if framework == "huey" else dramatiq.actor(broker=StubBroker())
    registered = task(broker.lock("below")(report))
    for decorator in broker.lock("above"), broker.once("above", hold=5):
        with pytest.raises(InvalidInputError, match=r"report.* without the lock; put `@broker\..*` below"):
            decorator(registered)
