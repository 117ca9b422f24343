"""Read `--since` and `--until` as people type them, and describe the period."""

from __future__ import annotations

import contextlib
import re
import time
import zoneinfo
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from typing import NamedTuple

from ticketing.cli.cells import utc
from ticketing.cli.errors import usage_error
from ticketing.inputs.values import parse_duration, trim

_HINT = "write 12h, '1 hour ago', yesterday, 03:00, '2027-01-15 03:00' or '20:00 KST'; a time without a zone is UTC"
_DAY = timedelta(days=1)
_DAYS_AGO = {"today": 0, "yesterday": 1}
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
_TIME_OF_DAY = re.compile(r"\d\d?(:\d\d){1,2}([.,]\d+)? ?([ap]m)?|\d\d? ?[ap]m", re.IGNORECASE)
_DOTTED_TIME = re.compile(
    r"(?P<day>[^:]+[ Tt_]|\d{4}-\d\d-\d\d-)(?P<time>\d\d?[.,]\d{1,3}(\.\d\d)?)(?P<zone>( ?[A-Za-z+-].*)?)"
)
_OFFSET = re.compile(
    r"(?P<rest>.+?)(?P<mark> *(?:UTC|GMT)?(?P<sign>[+-]))"
    r"(?P<h>\d\d?):?((?P<m>[0-5]\d)(:?(?P<s>[0-5]\d(\.\d+)?))?)?( [A-Z]{3,4}|UTC)?",
    re.IGNORECASE,
)
_ZONE_NAME = re.compile(r"[A-Za-z]+(/[A-Za-z][\w+-]*)+|(?<![A-Za-z])((?i:Z ?UTC)|[A-Za-z]{3,5}|[Zz])\b")


class _UnclearTimeError(Exception):
    """The text looks like a time, but does not name exactly one. The message gives the cause."""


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
    coming_ms = parse_time(until, "--until", now, ahead=_DAY / 2) or 0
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
        moment = _unix_time(text) or _before_now(text.lower(), now) or _calendar_time(text, now, ahead)
        return max(0, round(moment.timestamp() * 1000))
    except _UnclearTimeError as error:
        raise usage_error(
            f"{option} must be a time with one meaning, not {given!r}: {error}", hint=_HINT
        ) from None
    except (ValueError, ArithmeticError):
        raise usage_error(
            f"{option} must be a time or a duration with a unit, not {given!r}", hint=_HINT
        ) from None


def _unix_time(text: str) -> datetime | None:
    if not re.fullmatch(r"[\d.]*", text) or text.count(".") > 1:
        return None
    number = float(text)
    for per_second in (1, 1000):
        if 1e9 <= number / per_second < 1e10:
            return datetime.fromtimestamp(number / per_second, UTC)
    raise _UnclearTimeError("a bare number could be a duration, an hour or a date")


def _before_now(text: str, now: datetime) -> datetime | None:
    def in_seconds(found: re.Match[str]) -> str:
        count, unit = found.groups()
        return f"{(1 if count.isalpha() else float(count)) * _UNIT_S[unit]:f}s"

    if text == "now":
        return now
    duration = _SPELLED_DURATION.sub(in_seconds, text.removesuffix("utc").removesuffix("ago")).strip()
    if duration[-1:].isalpha():
        with contextlib.suppress(ValueError):
            return now - timedelta(seconds=parse_duration(re.sub(r"(?<=\D) | (?=\D)", "", duration)))
    return None


def _calendar_time(text: str, now: datetime, ahead: timedelta) -> datetime:
    from dateutil import parser, tz

    text, zone = _split_zone(_with_colons(text), now)
    local_now = now.astimezone(zone).replace(tzinfo=None)
    day, _, clock = text.lower().partition(" ")
    if day in _DAYS_AGO:
        moment = _date_and_time(f"{local_now.date() - _DAYS_AGO[day] * _DAY} {clock}".strip(), local_now)
    elif _TIME_OF_DAY.fullmatch(text):
        latest = local_now + ahead
        moment = latest - (latest - parser.parse(text)) % _DAY
    else:
        moment = _date_and_time(text, local_now)
    moment = moment.replace(tzinfo=moment.tzinfo or zone)
    if tz.datetime_ambiguous(moment) or not tz.datetime_exists(moment):
        raise _UnclearTimeError(f"the clocks of {zone} changed then, so give an offset such as +01:00")
    return moment


def _with_colons(text: str) -> str:
    """Turn `20.30` after a day into `20:30`. Python would read the minutes as a fraction of a second."""
    if not (found := _DOTTED_TIME.fullmatch(text)):
        return text
    clock = re.sub(r"[.,]", ":", found["time"])
    if not _TIME_OF_DAY.fullmatch(clock):
        raise _UnclearTimeError(f"{found['time']} could give minutes or a fraction of an hour")
    return found["day"] + clock + found["zone"]


def _date_and_time(text: str, now: datetime) -> datetime:
    from dateutil import parser

    def refuse_zone(name: str | None, offset: int | None) -> None:
        if name or offset is not None:
            raise _UnclearTimeError("give one time zone, at the end")

    def parse(default: datetime, **order: bool) -> datetime:
        return parser.parse(text, default=default, tzinfos=refuse_zone, **order)  # type: ignore[no-any-return]

    with contextlib.suppress(ValueError):
        return datetime.fromisoformat(text.upper())
    # dateutil guesses what a text leaves open, so different settings reveal each guess.
    new_year = datetime.fromisoformat(f"{now.year}-01-01")
    moment = parse(new_year)
    if moment != parse(new_year.replace(month=3, day=15)):
        raise _UnclearTimeError("the month or the day is missing")
    if not re.match(r"\d{4}", text) and {moment} != {
        parse(new_year, dayfirst=True),
        parse(new_year, yearfirst=True),
    }:
        raise _UnclearTimeError("the order of day, month and year is unclear")
    # A date without a year means the latest such day.
    return moment if moment.date() <= now.date() else parse(new_year.replace(year=now.year - 1))


def _split_zone(text: str, now: datetime) -> tuple[str, tzinfo]:
    """Take out the zone. dateutil would reverse the sign of `UTC+9`, and read an offset after a date as a time."""
    from dateutil.parser import parserinfo

    if (found := _OFFSET.fullmatch(text)) and not found["rest"].endswith("/"):
        offset = timedelta(
            hours=int(found["h"]), minutes=int(found["m"] or 0), seconds=float(found["s"] or 0)
        )
        # `2027-01-15-05:00` is read as 05:00 UTC, which is also midnight at that offset.
        if found["mark"] != "-" or re.search(r"\d[:Tt]\d", found["rest"]):
            return found["rest"], timezone(offset if found["sign"] == "+" else -offset)
    words = parserinfo()
    for found in _ZONE_NAME.finditer(text):
        name = found[0]
        if (
            name.lower() not in (*_DAYS_AGO, "ago")
            and words.month(name) is None
            and words.weekday(name) is None
        ):
            return (text[: found.start()] + text[found.end() :]).strip(), _named_zone(name, now)
    return text, UTC


def _named_zone(name: str, now: datetime) -> tzinfo:
    """Look up a name such as Asia/Seoul, or an abbreviation in use this year, in the system's zone database."""
    if re.fullmatch("Z|(Z ?)?UTC|GMT", name.upper()):
        return UTC
    zones = {key.lower(): zoneinfo.ZoneInfo(key) for key in zoneinfo.available_timezones() if "/" in key}
    if name.lower() in zones:
        return zones[name.lower()]
    seasons = (datetime(now.year, month, 15, tzinfo=zone) for zone in zones.values() for month in (1, 7))
    meanings = {
        timezone(each.utcoffset() or timedelta()) for each in seasons if each.tzname() == name.upper()
    }
    if not meanings:
        raise _UnclearTimeError(f"{name} is neither a known word nor a time zone of this machine")
    if len(meanings) > 1:
        raise _UnclearTimeError(
            f"{name} can mean {' or '.join(sorted(map(str, meanings)))}, so write one of those"
        )
    return meanings.pop()
