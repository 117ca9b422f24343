"""`--since` and `--until` read a time as people mean it, or refuse it with the cause."""

import time
from datetime import UTC, datetime

import pytest

from ticketing.cli.commands.locks.period import parse_period, parse_time
from ticketing.operate.console.cells import utc
from ticketing.operate.console.errors import CommandFailed

NOW = datetime(2027, 1, 15, 9, tzinfo=UTC)
SPELLINGS = {
    "2027-01-15 09:00:00": ["now", " Now ", "1800003600000", "1800003600", "9am", "18:00 KST"],
    "2027-01-15 08:00:00": [
        "1h",
        "1h ago",
        "-1h",
        "now-1h",
        "now - 1 hour",
        "1 hour ago",
        "an hour ago",
        "60 mins",
        "8:00",
        "08:00Z",
        "today 8:00",
    ],
    "2027-01-08 09:00:00": ["1w", "-1w", "now-7d", "1 week ago", "0.5w3.5d"],
    "2027-01-15 07:30:00": ["1h30m", "1.5 hours ago", "1 hour 30 minutes ago", "13:00+05:30", "02:30-05"],
    "2027-01-15 00:00:00": [
        "today",
        "2027-01-15",
        "2027/1/15",
        "2027.01.15",
        "Jan 15",
        "15/01/2027",
        "2027-W02-5",
    ],
    "2027-01-14 00:00:00": ["yesterday", "2027-01-14-00:00", "Thu 14.01.2027"],
    "2027-01-14 11:00:00": ["11:00", "20:00 KST", "20:00kst", "8 pm Asia/Seoul", "yesterday 20:00 UTC+9"],
    "2026-12-26 15:00:00": ["2026-12-27+09:00", "2026-12-27 +0900", "2026-12-27 KST", "2026-12-26-15:00"],
    "2026-12-27 05:00:00": [
        "2026-12-27 -05:00",
        "2026-12-27-05:00",
        "2026-12-27-0500",
        "2026-12-27-05:00 UTC",
        "2026-12-27T00:00-05:00",
        "2026-12-27 00-05",
        "2026-12-27 EST",
    ],
    "2026-12-27 09:00:00": [
        *(
            "2026-12-27 9:00",
            "2026-12-27t09:00z",
            "2026-12-27 09:00:00 UTC",
            "2026-12-27_09:00",
            "Dec 27 9:00",
        ),
        *("Sun Dec 27 18:00:00 KST 2026", "Sun, 27 Dec 2026 18:00:00 +0900", "2026-12-27 09:00:00.000+00"),
        *("2026-12-27 18:00:00 +0900 KST", "2026-12-27T18:00+09:00 UTC", "2026-12-27 18:00 Etc/GMT-9"),
    ],
    "2027-01-14 20:30:00": [
        *("yesterday 20.30", "2027-01-14 20.30", "2027-01-14 20,30", "2027-01-14T15.30-05:00"),
        *("today 5.30 KST", "Jan 14 8.30pm", "14.01.2027 20.30.00"),
    ],
    "2027-02-03 09:00:00": ["2027-02-03 9:00", "3 February 2027 9:00"],
}


@pytest.mark.costly(quick=2)
@pytest.mark.parametrize("expected", SPELLINGS)
def test_spellings_of_one_time(expected):
    found = {given: utc(parse_time(given, "--since", NOW)) for given in SPELLINGS[expected]}
    assert found == dict.fromkeys(found, expected)


@pytest.mark.parametrize(
    ("given", "cause"),
    [
        ("20:00 CST", "can mean UTC"),
        ("20:00 XYZ", "XYZ is neither"),
        ("01/02/2027", "order of day"),
        ("2026-10-25 02:30 Europe/Berlin", "changed then"),
        ("2026-03-29 02:30 Europe/Berlin", "changed then"),
        ("1885765157156552", "bare number"),
        ("20.30", "bare number"),
        ("2027-01-14 20.5", "fraction of an hour"),
        ("December", "day is missing"),
        *(
            (given, "must be a time")
            for given in (
                "",
                "25:00",
                "9" * 30 + "h",
                "03:00+99:00",
                "1 month ago",
                "--1h",
                "now+1h",
                "monday",
            )
        ),
    ],
)
def test_unclear_time_is_refused(given, cause):
    with pytest.raises(CommandFailed, match=cause):
        parse_time(given, "--since", NOW)


@pytest.mark.parametrize(
    ("since", "until", "first", "last"),
    [
        ("2027-01-10", "2027-01-10", "2027-01-10 00:00:00", "2027-01-10 23:59:59"),
        ("yesterday", "yesterday", "2027-01-14 00:00:00", "2027-01-14 23:59:59"),
        ("yesterday", "00:00", "2027-01-14 00:00:00", "2027-01-15 00:00:00"),
        ("yesterday 09:00", "09:00", "2027-01-14 09:00:00", "2027-01-15 09:00:00"),
        ("Jan 10 9:00", "Jan 10", "2027-01-10 09:00:00", "2027-01-10 23:59:59"),
        ("2027-01-10 KST", "2027-01-10", "2027-01-09 15:00:00", "2027-01-10 14:59:59"),
        ("2026-10-25 Europe/Berlin", "2026-10-25", "2026-10-24 22:00:00", "2026-10-25 22:59:59"),
        ("2027-01-10", "2027-01-10 00:00", "2027-01-10 00:00:00", "2027-01-10 00:00:00"),
        ("Jan 10", "Jan 10 12am", "2027-01-10 00:00:00", "2027-01-10 00:00:00"),
        ("03:00", "03:00", "2027-01-15 03:00:00", "2027-01-15 03:00:00"),
        ("2027-01-10 20:00", "21:00", "2027-01-10 20:00:00", "2027-01-10 21:00:00"),
        ("2027-01-10 22:00", "02:00", "2027-01-10 22:00:00", "2027-01-11 02:00:00"),
        ("2027-01-10 05:00+09:00", "06:00", "2027-01-09 20:00:00", "2027-01-09 21:00:00"),
        ("2027-01-10 05:00+09:00", "21:00Z", "2027-01-09 20:00:00", "2027-01-09 21:00:00"),
        ("12:00 KST", "13:00", "2027-01-15 03:00:00", "2027-01-15 04:00:00"),
        ("2025-03-01", "Mar 5", "2025-03-01 00:00:00", "2025-03-05 00:00:00"),
        ("2025-12-30", "Jan 2", "2025-12-30 00:00:00", "2026-01-02 00:00:00"),
        ("3d", "08:00", "2027-01-12 09:00:00", "2027-01-15 08:00:00"),
    ],
)
def test_the_end_is_read_with_the_start(since, until, first, last):
    assert tuple(map(utc, parse_period(since, until, NOW))) == (first, last)


def test_adjacent_days_share_only_their_boundary():
    before, after = parse_period("Jan 10", "Jan 11", NOW), parse_period("Jan 11", "Jan 12", NOW)
    assert before.until_ms == after.since_ms == parse_period(None, "Jan 11", NOW).until_ms
    assert parse_period("Jan 10", "Jan 10", NOW).until_ms == after.since_ms - 1
    with pytest.raises(CommandFailed, match="is after"):
        parse_period("2027-01-11", "2027-01-10", NOW)


def test_hours_around_the_present_are_described_in_local_time_too(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "KST-9")
        time.tzset()
        described = parse_period("08:00", "10:00", NOW).describe(NOW.timestamp() * 1000)
    time.tzset()
    assert described == (
        "searched from 2027-01-15 08:00:00 to 2027-01-15 10:00:00 UTC"
        " (2027-01-15 17:00:00 KST to 2027-01-15 19:00:00 KST)"
    )
    with pytest.raises(CommandFailed, match="is after"):
        parse_period("08:00", "07:00", NOW)
