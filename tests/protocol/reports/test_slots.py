"""The slots of a weighted permit, as the admin API and the commands give them."""

import pytest

from ticketing.protocol.reports.slots import mask_of, name_slots, ranges_of


@pytest.mark.parametrize(
    ("slots", "ranges"),
    [([0], "0"), ([0, 1, 5], "0-1,5"), ([3, 5, 6, 7], "3,5-7"), (range(10_000), "0-9999")],
)
def test_adjacent_slots_become_a_range(slots, ranges):
    mask = sum(1 << slot for slot in slots)
    assert (ranges_of(mask), mask_of(ranges)) == (ranges, mask)


def test_unknown_or_long_ranges_are_counted():
    assert name_slots(4, None, None) == name_slots(4, 1, None) == "slot 4"
    assert name_slots(0, 3, "0-1,5") == "slots 0-1,5"
    assert name_slots(0, 3, None) == "3 slots from 0"
    assert name_slots(0, 20, ",".join(map(str, range(0, 40, 2)))) == "20 slots from 0"
