"""`locks history --since` reads each form of ISO time."""

from datetime import UTC, datetime
from itertools import product

import pytest

from ticketing.cli.commands.locks.period import parse_time

NOW = datetime(2027, 1, 15, 23, tzinfo=UTC)


@pytest.mark.parametrize("zone", ["", "Z", "+09", "+0900", "-05:00", "+09:00:00", "+090000", "-05:00:30"])
def test_iso_time_keeps_its_meaning(zone):
    days, clocks = ("", "2027-01-15 ", "2027-01-15T"), ("12:30", "12:30:15", "12:30:15.250")
    for day, clock, suffix in product(days, clocks, ("", "UTC", " UTC")):
        given = day + clock + zone + suffix
        expected = datetime.fromisoformat(f"2027-01-15 {clock}{zone or 'Z'}")
        assert parse_time(given, "--since", NOW) == expected.timestamp() * 1000, given
