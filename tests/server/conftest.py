"""Fixtures that run a test on both asyncio and uvloop, and a test CA."""

import asyncio
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import pytest
import uvloop

from tests.support.certificates import Authority, make_authority

Factory = Callable[[], asyncio.AbstractEventLoop]


class SteadyUvloop(uvloop.Loop):
    """Follows `time.monotonic` as asyncio's loop does, so that `support.steady_time` hides stalls from it too."""

    def time(self):
        return time.monotonic()

    def call_later(self, delay, callback, *args, context=None):
        return SteadyTimer(partial(super().call_later, context=context), delay, partial(callback, *args))


class SteadyTimer:
    """A timer of uvloop that starts again if a stall has used up its delay."""

    EARLY_S = 0.002
    """uvloop rounds to milliseconds, and the product must still meet the timers that fire early for that reason."""

    def __init__(self, call_later, delay_s, callback):
        self._call_later, self._due_s, self._callback = call_later, time.monotonic() + delay_s, callback
        self._handle = call_later(delay_s, self._fire)

    def _fire(self):
        if (left_s := self._due_s - time.monotonic()) > self.EARLY_S:
            self._handle = self._call_later(left_s, self._fire)
        else:
            callback, self._callback = self._callback, None
            callback()

    def cancel(self):
        self._handle.cancel()
        self._callback = None


@pytest.fixture(params=["asyncio", "uvloop"])
def loop_factory(request: pytest.FixtureRequest) -> Factory:
    return asyncio.new_event_loop if request.param == "asyncio" else SteadyUvloop


@pytest.fixture(scope="session")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return make_authority(tmp_path_factory.mktemp("ca"))


LIMIT_S = 10.0


def print_task_stacks() -> None:
    for task in asyncio.all_tasks():
        task.print_stack()


@pytest.fixture
def on_loop(loop_factory: Factory) -> Iterator[Callable[[Any], Any]]:
    """Run a coroutine on this test's loop. Any call of the loop's exception handler fails the test."""
    errors: list[dict[str, Any]] = []

    def run(coroutine: Any) -> Any:
        with asyncio.Runner(loop_factory=loop_factory) as runner:
            runner.get_loop().set_exception_handler(lambda _loop, context: errors.append(context))
            runner.get_loop().call_later(LIMIT_S - 1, print_task_stacks)
            return runner.run(asyncio.wait_for(coroutine, LIMIT_S))

    yield run
    assert errors == []
