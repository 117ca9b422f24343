"""First fencing tokens, permit age and standalone domains."""

import pytest

from ticketing.server.node.settings import NodeSettings, NodeSpec
from ticketing.server.node.state.initial import (
    TOKEN_MARGIN,
    InitialState,
    first_token,
    new_domain_id,
    permit_is_fresh,
    standalone_initial_state,
    stored_mark,
)

WALL_MS = 1_800_000_000_500
OF_TIME = (1_800_000_000 << 20) + (1 << 19)


@pytest.mark.parametrize(
    ("mark", "floor", "token"),
    [
        (0, 0, OF_TIME),
        (OF_TIME - TOKEN_MARGIN, 0, OF_TIME),
        (OF_TIME - TOKEN_MARGIN + 1, 0, None),
        (OF_TIME + 2**21, 0, None),
        (OF_TIME + 2**40, 0, OF_TIME + 2**40 + TOKEN_MARGIN),
        (0, OF_TIME + 7, OF_TIME + 7),
        (OF_TIME, OF_TIME + 2**30, OF_TIME + 2**30),
    ],
)
def test_a_first_token_is_the_greatest_of_three_and_waits_for_a_clock_that_is_close(mark, floor, token):
    assert first_token(WALL_MS, mark, floor) == token


@pytest.mark.parametrize(
    ("found", "mark"),
    [
        ({}, 0),
        ({"earlier_first_token": OF_TIME, "token_mark": OF_TIME + 9}, OF_TIME + 9),
        ({"earlier_first_token": OF_TIME - 9, "reported_token": OF_TIME - 5}, OF_TIME - 5),
        ({"earlier_first_token": OF_TIME + 1, "reported_token": OF_TIME + 5}, OF_TIME + 5 + 2**32),
        ({"earlier_first_token": OF_TIME + 1, "reported_token": 5}, OF_TIME + 1 + 2**40),
        ({"earlier_first_token": OF_TIME - 9, "earlier_formed_ms": WALL_MS}, OF_TIME - 9),
        ({"earlier_first_token": OF_TIME - 9, "earlier_formed_ms": WALL_MS - 1}, OF_TIME - 9 + 2**40),
        ({"earlier_first_token": OF_TIME + 1, "earlier_formed_ms": WALL_MS + 1}, OF_TIME + 1 + 2**40),
        ({"earlier_first_token": OF_TIME + 1, "standalone": True}, OF_TIME + 1),
    ],
)
def test_files_without_a_mark_need_a_step_only_if_they_may_be_ahead_of_the_clock(found, mark):
    assert stored_mark(NodeSettings(place="a", places=(), **found), WALL_MS) == mark


def test_a_first_token_is_exact_for_json_readers() -> None:
    assert first_token(WALL_MS, 0, 0) < 2**53


@pytest.mark.parametrize(
    ("made_ms", "fresh"),
    [
        (WALL_MS, True),
        (WALL_MS - 3_600_000, True),
        (WALL_MS - 3_600_001, False),
        (WALL_MS + 3_600_001, False),
        (0, False),
    ],
)
def test_a_permit_is_fresh_for_an_hour(made_ms: int, fresh: bool) -> None:
    assert permit_is_fresh(made_ms, WALL_MS) is fresh


def standalone(**found) -> InitialState:
    settings = NodeSettings(
        place="node-1", places=(NodeSpec("node-1", "h:5225", "", ""),), standalone=True, **found
    )
    return standalone_initial_state(settings, 77, lambda count: b"\xab" * count, WALL_MS, OF_TIME)


def test_standalone_forms_alone() -> None:
    state = standalone()
    assert state.domain == f"{OF_TIME}.{'ab' * 8}"
    assert [member[:4] for member in state.members] == [("node-1", 1, 77, "h:5225")]
    with pytest.raises(KeyError):
        state.member("node-2")


@pytest.mark.parametrize(
    ("found", "wait_s"),
    [
        ({"permit": "p", "permit_made_ms": WALL_MS}, 0),
        ({"permit": "p", "permit_made_ms": WALL_MS, "earlier_domain": "used"}, 250),
        ({"permit": "p", "permit_made_ms": 1}, 250),
        ({}, 250),
    ],
)
def test_standalone_serves_at_once_only_with_an_unused_permit(found, wait_s):
    assert standalone(**found).quarantine_s == wait_s


def test_domain_id_uses_all_random_bytes() -> None:
    assert new_domain_id(lambda count: bytes(range(count))) == "0001020304050607"
