"""The elapsed clock: real elapsed time, unaffected by clock steps, slewing and suspend. Leases run on it.

Linux has no such clock, so this module adds two. CLOCK_MONOTONIC_RAW is not slewed but stops during suspend.
CLOCK_BOOTTIME minus CLOCK_MONOTONIC is the time spent suspended; both are slewed alike, so the difference is not.

On macOS, CLOCK_MONOTONIC_RAW keeps running during sleep. Other systems use `time.monotonic_ns`, which may be
slewed and may stop during sleep.
"""

import sys
import time
from collections.abc import Callable
from functools import partial

Clock = Callable[[], int]
"""Returns nanoseconds and never goes back."""

READ_WITHIN_NS = 100_000
"""The four system clock readings behind one value must fit in this span, which bounds the value's error."""

TRIES_MAX = 10_000
"""At least one second of attempts. A machine that fails all of them cannot run a node."""

_BEST_EFFORT_TRIES_MAX = 1_000


class ClockUnreadableError(RuntimeError):
    """The clock could not be read precisely enough to keep the lease guarantees."""


def linux_clock(monotonic: Clock, raw: Clock, boottime: Clock, *, strict: bool = True) -> Clock:
    """Combine the three Linux clocks into the elapsed clock.

    BOOTTIME minus a later MONOTONIC reading never exceeds the real suspend time. The clock keeps the largest
    such difference, so a value is never in the future, even if the thread was paused between readings.

    When every attempt exceeds `READ_WITHIN_NS`, a `strict` clock raises `ClockUnreadableError`. Otherwise it
    uses the last attempt.
    """
    tries_max = TRIES_MAX if strict else _BEST_EFFORT_TRIES_MAX
    suspended = last = -(1 << 63)

    def elapsed_ns() -> int:
        nonlocal suspended, last
        tries = 0
        while True:
            before = monotonic()
            value = raw()
            boot = boottime()
            after = monotonic()
            if boot - after > suspended:
                suspended = boot - after
            if after - before < READ_WITHIN_NS:
                break
            tries += 1
            if tries == tries_max:
                if not strict:
                    break
                raise ClockUnreadableError(
                    f"{tries} readings of the elapsed clock each took longer than {READ_WITHIN_NS} ns; "
                    "check this machine's load and clock source"
                )
        value += suspended
        # Another thread may have returned a later value in the meantime.
        if value > last:
            last = value
        return last

    return elapsed_ns


def _system_clock(*, strict: bool) -> Clock:
    if sys.platform == "linux":
        raw = partial(time.clock_gettime_ns, time.CLOCK_MONOTONIC_RAW)
        boottime = partial(time.clock_gettime_ns, time.CLOCK_BOOTTIME)
        return linux_clock(time.monotonic_ns, raw, boottime, strict=strict)
    elif sys.platform == "darwin":
        return partial(time.clock_gettime_ns, time.CLOCK_MONOTONIC_RAW)
    else:
        return time.monotonic_ns


elapsed_ns = _system_clock(strict=True)
"""For nodes, which must stop if the clock is unreadable."""

best_effort_elapsed_ns = _system_clock(strict=False)
"""For clients, which must not fail the application because its machine is busy."""
