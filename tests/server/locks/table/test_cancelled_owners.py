import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ticketing.server.locks.table.cancelled_owners import RING_SIZE, CancelledOwners

BIG = (1 << 64) - 1


@given(st.lists(st.integers(0, 9), max_size=60), st.integers(1, 7))
@settings(max_examples=150)
def test_the_ring_contains_exactly_the_owners_of_the_last_cancels(owners: list[int], size: int) -> None:
    ring = CancelledOwners(size)
    for count, owner in enumerate(owners, start=1):
        ring.add(owner)
        last = owners[max(0, count - size) : count]
        assert len(ring) == len(last)
        assert [number for number in range(10) if (number in ring)] == sorted(set(last))


@given(
    st.lists(st.integers(0, BIG), max_size=40), st.lists(st.integers(0, 3), max_size=20), st.integers(1, 7)
)
@settings(max_examples=100)
def test_deserialized_ring_behaves_like_the_original(owners: list[int], later: list[int], size: int) -> None:
    ring = CancelledOwners(size)
    for each in owners:
        ring.add(each)
    copy = CancelledOwners.from_bytes(ring.to_bytes(), size)
    for owner in [*later, BIG]:
        ring.add(owner)
        copy.add(owner)
        assert copy.to_bytes() == ring.to_bytes()
        assert all((known in copy) == (known in ring) for known in [*owners, *later, BIG])


def test_the_bytes_are_big_endian_and_oldest_first() -> None:
    ring = CancelledOwners(2)
    for each in [1, 2, 3]:
        ring.add(each)
    assert ring.to_bytes() == bytes(7) + b"\x02" + bytes(7) + b"\x03"


@pytest.mark.parametrize("length", [7, 8 * RING_SIZE + 8])
def test_invalid_length_is_refused(length: int) -> None:
    with pytest.raises(ValueError):
        CancelledOwners.from_bytes(bytes(length))


def test_the_65537th_cancel_forgets_the_first() -> None:
    ring = CancelledOwners()
    for each in range(RING_SIZE):
        ring.add(each)
    assert 0 in ring
    ring.add(RING_SIZE)
    assert 0 not in ring
    assert 1 in ring
    assert RING_SIZE in ring
