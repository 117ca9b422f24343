"""Raise an exception at a chosen point, as a signal handler would."""

import gc
import itertools
import sys
from opcode import opname


def _enters_a_block(frame):
    """Python runs no signal handler between a built-in `__enter__` and its block. Raising there would leak a lock."""
    return opname[frame.f_code.co_code[frame.f_lasti - 2]] == "LOAD_SPECIAL"


class Interrupter:
    """Raises where Python runs signal handlers: when a function starts or resumes, and after a built-in returns."""

    def __init__(self, point, error):
        self.error, self.raised_in = error, None
        self._points = itertools.count(-point)

    def __call__(self, frame, event, _):
        if (
            event in ("call", "c_return")
            and frame.f_code is not Interrupter.run.__code__
            and not (event == "c_return" and _enters_a_block(frame))
            and next(self._points) == 0
        ):
            self.raised_in = f"{event} in {frame.f_code.co_qualname}:{frame.f_lineno}"
            raise self.error

    def run(self, function, *args):
        previous = sys.getprofile()
        gc.disable()  # A collection would run unrelated finalizers.
        try:
            sys.setprofile(self)
            return function(*args)
        finally:
            sys.setprofile(previous)
            gc.enable()


class Interrupted:
    """Awaits a coroutine, and interrupts only that. An event loop cannot survive an exception in its own code."""

    def __init__(self, interrupter, coroutine):
        self._interrupter, self._coroutine = interrupter, coroutine

    def __await__(self):
        while True:
            try:
                yield self._interrupter.run(self._coroutine.send, None)
            except StopIteration:
                return


def arrives(interrupter, work):
    """Return the exception, whose traceback keeps every frame alive."""
    try:
        work()
    except BaseException as error:
        if error is not interrupter.error:
            raise
        return error
    assert interrupter.raised_in is None, f"the exception was lost: {interrupter.raised_in}"
    return None
