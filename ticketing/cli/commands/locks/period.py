"""Read `--since` and `--until` as people type them, and describe the period."""

from __future__ import annotations

import contextlib
import re
import time
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from ticketing.cli.cells import utc
from ticketing.cli.commands.locks.calendar_time import UnclearTimeError, parse_calendar_time
from ticketing.cli.errors import usage_error
from ticketing.inputs.values import parse_duration, trim

_HINT = "write 12h, '1 hour ago', yesterday, 03:00, '2027-01-15 03:00' or '20:00 KST'; a time without a zone is UTC"
_UNIT_S = {
    "sec": 1,
    "second": 1,
    "min": 60,
    "minute": 60,
    "hr": 3_600,
    "hour": 3_600,
    "day": 86_400,
    "week": 604_800,
}
_SPELLED_DURATION = re.compile(rf"(\d+(?:\.\d+)?|\ban?) *({'|'.join(_UNIT_S)})s?\b")


class Period(NamedTuple):
    """Unix milliseconds. None leaves that side open."""

    since_ms: int | None
    until_ms: int | None

    def describe(self, now_ms: int) -> str:
        """Say what was searched, in UTC and in this machine's zone."""
        first_ms, last_ms = self.since_ms or 0, now_ms if self.until_ms is None else self.until_ms
        bounds = [first_ms] if first_ms else []
        if last_ms >= first_ms:
            bounds.append(last_ms)
        text = f"searched {'from' if first_ms else 'up to'} {' to '.join(map(utc, bounds))} UTC"
        local = [time.localtime(each / 1000) for each in bounds]
        if any(each.tm_gmtoff for each in local):
            text += f" ({' to '.join(time.strftime('%Y-%m-%d %H:%M:%S %Z', each) for each in local)})"
        if first_ms > now_ms:
            text += "; that is in the future, so check the zone: a time without one is UTC"
        return text


def parse_period(since: str | None, until: str | None, now: datetime) -> Period:
    """Return the period, or raise a usage error."""
    since_ms, until_ms = parse_time(since, "--since", now), parse_time(until, "--until", now)
    if since_ms is None or until_ms is None or since_ms <= until_ms:
        return Period(since_ms, until_ms)
    # At 10:00, "09:00 to 11:00" ends in an hour and not yesterday.
    coming_ms = parse_time(until, "--until", now, ahead=timedelta(hours=12)) or 0
    if coming_ms < since_ms:
        raise usage_error(
            f"--since ({utc(since_ms)} UTC) is after --until ({utc(until_ms)} UTC)",
            hint="swap them, or add the dates",
        )
    return Period(since_ms, coming_ms)


def parse_time(given: str | None, option: str, now: datetime, ahead: timedelta = timedelta()) -> int | None:
    """Return Unix milliseconds. A time of day means the latest one up to `now + ahead`."""
    if given is None:
        return None
    text = " ".join(trim(given).split())
    try:
        moment = _unix_time(text) or _before_now(text.lower(), now) or parse_calendar_time(text, now, ahead)
        return max(0, round(moment.timestamp() * 1000))
    except UnclearTimeError as error:
        raise usage_error(
            f"{option} must be a time with one meaning, not {given!r}: {error}", hint=_HINT
        ) from None
    except (ValueError, ArithmeticError):
        raise usage_error(
            f"{option} must be a time or a duration with a unit, not {given!r}", hint=_HINT
        ) from None


def _unix_time(text: str) -> datetime | None:
    """Read Unix seconds or milliseconds, from the years 2001 to 2286. Return None if the text is not a number."""
    if not re.fullmatch(r"[\d.]*", text) or text.count(".") > 1:
        return None
    number = float(text)
    for per_second in (1, 1000):
        if 1e9 <= number / per_second < 1e10:
            return datetime.fromtimestamp(number / per_second, UTC)
    raise UnclearTimeError("a bare number could be a duration, an hour or a date")


def _before_now(text: str, now: datetime) -> datetime | None:
    """Read `now`, `12h` or `1 hour 30 minutes ago`. Return None if the text is not a duration with a unit."""

    def in_seconds(found: re.Match[str]) -> str:
        count, unit = found.groups()
        return f"{(1 if count.isalpha() else float(count)) * _UNIT_S[unit]:f}s"

    if text == "now":
        return now
    duration = _SPELLED_DURATION.sub(in_seconds, text.removesuffix("utc").removesuffix("ago")).strip()
    duration = re.sub(
        r"(?<=\D) | (?=\D)", "", duration
    )  # `1 30m` keeps its space, or it would be 130 minutes.
    if duration[-1:].isalpha():
        with contextlib.suppress(ValueError):
            return now - timedelta(seconds=parse_duration(duration))
    return None
