"""Decide when a certificate's expiry deserves a warning.

A fixed number of days would cover the whole life of a short certificate, so a warning also waits for the last quarter
of that life. Each certificate of a chain is judged alone, because a fresh one must not hide its CA's expiry.
"""

from collections.abc import Iterable

DAY_MS = 86_400_000
CHECK_DAYS = 30
"""The notice that commands give."""
ALERT_DAYS = 14
"""The notice that the node's log and the alert give."""

Period = tuple[float, float]
"""When a certificate becomes valid and when it expires, in Unix milliseconds."""


def warning_ms(period: Period, days: int) -> float:
    """Return when the warning about a certificate begins, which is at most `days` before it expires."""
    begins_ms, ends_ms = period
    return ends_ms - min(days * DAY_MS, (ends_ms - begins_ms) / 4)


def expiring_in_ms(chain: Iterable[Period], now_ms: float, days: int = CHECK_DAYS) -> float | None:
    """Return the shortest time left among the certificates that deserve a warning, or None if none does."""
    return min((period[1] - now_ms for period in chain if now_ms > warning_ms(period, days)), default=None)
