"""Complete asyncio futures and schedule callbacks from any thread."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")

running_loop: Callable[[], asyncio.AbstractEventLoop | None] = asyncio._get_running_loop
"""Like `asyncio.get_running_loop`, but returns None outside a loop. asyncio exports it despite the underscore."""


def post(loop: asyncio.AbstractEventLoop, callback: Callable[..., object], *args: object) -> bool:
    """Schedule a callback from any thread or finalizer. Return False if the loop is closed."""
    try:
        loop.call_soon_threadsafe(callback, *args)
    except RuntimeError:
        return False
    return True


def complete(future: asyncio.Future[T], value: T) -> None:
    """Set a future's result unless it is done or its loop is closed."""
    if future.get_loop() is not running_loop():
        post(future.get_loop(), complete, future, value)
    elif not future.done():
        future.set_result(value)
