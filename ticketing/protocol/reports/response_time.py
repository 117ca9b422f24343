"""When one node is clearly slower than another. The choice of a successor and `status` share this rule."""

SLOW_MS = 10
SLOW_RATIO = 3


def is_much_slower(time_ms: float, fastest_ms: float) -> bool:
    """Return whether a response time is above both `SLOW_MS` and `SLOW_RATIO` times the fastest one."""
    return time_ms > max(SLOW_MS, SLOW_RATIO * fastest_ms)
