"""Callbacks from other threads share wake-ups, and none is lost."""

import asyncio
import contextlib
import contextvars
import itertools
import sys

import pytest

from ticketing.client.system.futures import Inbox


@pytest.fixture
def loop():
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        yield loop


def test_callbacks_share_a_wake_up_and_keep_their_order_and_context(loop):
    inbox, seen, caller = Inbox(loop), [], contextvars.ContextVar("caller")
    for number in range(3):
        caller.set(number)
        assert inbox.post(lambda: seen.append(caller.get()))
    assert len(loop._ready) == 1
    loop.run_until_complete(asyncio.sleep(0))
    assert seen == [0, 1, 2]


def test_closed_loop_is_reported_although_a_wake_up_is_due(loop):
    inbox = Inbox(loop)
    assert inbox.post(print)
    loop.close()
    assert not inbox.post(print)


def test_ctrl_c_at_any_point_loses_no_later_callback(loop):
    def interrupt(frame, event, _):
        if event in ("call", "c_return") and next(points) == chosen:
            raise KeyboardInterrupt

    inbox, seen = Inbox(loop), []
    for chosen in range(10):
        points = itertools.count()
        with contextlib.suppress(KeyboardInterrupt):
            sys.setprofile(interrupt)
            try:
                inbox.post(int)
            finally:
                sys.setprofile(None)
        inbox.post(seen.append, chosen)
        loop.run_until_complete(asyncio.sleep(0))
        assert seen[-1:] == [chosen]
