"""When a skip of `run --once` warns. test_run.py has the warning on a real node."""

import asyncio
import time
from unittest import mock

import pytest

from ticketing import KeyState, ServerBusy, Unsupported
from ticketing.cli.locking import late_skip


@pytest.mark.parametrize(
    ("hold_s", "lease_left_s", "elapsed_s", "warns"),
    [
        pytest.param(60, 1, 0, True, id="the hold equals the interval"),
        pytest.param(60, 2.5, 0, True, id="the previous run was slow to start"),
        pytest.param(60, 0.1, 0, True, id="the hold is over"),
        pytest.param(1, 1, 0, True, id="the shortest hold equals the interval"),
        pytest.param(60, 61, 0, False, id="another host has this run"),
        pytest.param(60, 4, 0, False, id="a very late host"),
        pytest.param(1, 1.5, 0, False, id="a host within half of the shortest hold"),
        pytest.param(60, 1, 30, False, id="an outage delayed the call"),
    ],
)
def test_only_the_end_of_a_hold_warns(hold_s, lease_left_s, elapsed_s, warns):
    assert late_skip.hold_was_ending(hold_s, lease_left_s, elapsed_s) == warns


async def test_a_marker_that_another_host_has_cancelled_is_silent(capsys):
    broker = mock.Mock(inspect=mock.AsyncMock(return_value=KeyState("job~once", (), 0, 0, None, 0)))
    await late_skip.warn_of_late_skip(broker, "job", 60, time.monotonic())
    assert capsys.readouterr() == ("", "")


async def never_answers(_key):
    await asyncio.Event().wait()


@pytest.mark.parametrize("failure", [never_answers, Unsupported("too old"), ServerBusy("too many")])
async def test_a_failed_look_up_is_silent(failure, capsys, monkeypatch):
    monkeypatch.setattr(late_skip, "TIMEOUT_S", 0.01)
    broker = mock.Mock(inspect=mock.AsyncMock(side_effect=failure))
    await late_skip.warn_of_late_skip(broker, "job", 60, time.monotonic())
    assert capsys.readouterr() == ("", "")
