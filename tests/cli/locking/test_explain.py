"""What the admin API adds to a failed lock request."""

import json
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.support.fake_admin import node_status
from ticketing.cli.locking.connection import LockRequest, _not_acquired
from ticketing.cli.locking.explain import with_diagnosis
from ticketing.client import Holder, KeyState
from ticketing.common.inputs.client_file import ConnectionFlags, find_access
from ticketing.operate.console.errors import CommandFailed, ExitCode


def access(**flags):
    return find_access(ConnectionFlags(**flags), {}, Path.cwd())


def test_the_diagnosis_is_skipped_without_the_right_file_or_packages(fake_admin, monkeypatch):
    fake_admin.statuses(node_status(1, clock={"gate": "closed"}), node_status(2), node_status(3))
    failure = CommandFailed("not granted")
    assert with_diagnosis(failure, access()) is not failure
    assert with_diagnosis(failure, access(addrs=["other:1"])) is failure
    with monkeypatch.context() as patch:
        missing = Mock(side_effect=ModuleNotFoundError("No module named 'msgspec'"))
        patch.setattr("ticketing.cli.locking.explain.fetch_statuses", missing)
        assert with_diagnosis(failure, access()) is failure
    Path("admin.toml").write_text("nonsense")
    assert with_diagnosis(failure, access()) is failure


def test_acquire_shows_the_diagnosis(fake_admin, run_cli):
    fake_admin.statuses(*(node_status(n, leads=0, role="waiting", domain=None, raft=None) for n in (1, 2, 3)))
    diagnosis = json.loads(run_cli("status", "--json")[1])["diagnosis"]
    code, out, err = run_cli("acquire", "k", "--wait", "0", "--json")
    assert (code, diagnosis["state"]) == (7, "majority_lost")
    assert json.loads(out)["error"]["hint"] == diagnosis["advice"]
    assert diagnosis["cause"] in err


@pytest.mark.parametrize(("waiting", "blocked_by"), [(0, None), (2, None), (2, "other")])
def test_a_timeout_on_a_free_key_names_the_closed_clock_gate(fake_admin, waiting, blocked_by):
    fake_admin.statuses(node_status(1, clock={"gate": "closed"}), node_status(2), node_status(3))
    state = KeyState("k", (), 0, waiting, blocked_by, 1)
    failure = _not_acquired(access(), LockRequest(("k",), 4, 30, 10), state)
    assert (failure.code, "the clock check fails on node-1" in str(failure)) == (
        ExitCode.NOT_ACQUIRED if blocked_by else ExitCode.BUSY,
        not blocked_by,
    )


HOLDER = Holder(7, "job", "", 1, 29, 30, ("k",), shared=False, limit=None, slot=None)
READER, PERMIT = HOLDER._replace(shared=True), HOLDER._replace(limit=2, slot=0)


@pytest.mark.parametrize(
    ("holders", "waiting", "asked", "quiet"),
    [
        ([HOLDER], 0, {}, True),
        ([], 0, {}, False),
        ([], 0, {"wait_s": 0}, True),
        ([], 1, {"wait_s": 0}, False),
        ([PERMIT], 0, {"limit": 2}, False),
        ([PERMIT] * 2, 0, {"limit": 2}, True),
        ([READER], 0, {}, True),
        ([READER], 0, {"shared": True}, False),
        ([READER], 1, {"shared": True}, True),
    ],
)
def test_timeout_counts_as_a_held_key_only_if_another_client_explains_it(
    fake_admin, holders, waiting, asked, quiet
):
    request = LockRequest(("k",), 4, 30, 0, quiet=True)._replace(**asked)
    failure = _not_acquired(
        access(), request, KeyState("k", holders, len(holders), waiting, None, 1, len(holders))
    )
    assert (failure.code, failure.quiet) == (ExitCode.NOT_ACQUIRED if quiet else ExitCode.BUSY, quiet)
