from __future__ import annotations

from pathlib import Path

import pytest

from tests.cli.fake_admin import FakeAdmin, lock
from ticketing.cli.errors import CommandFailed
from ticketing.cli.locking import acquire as acquiring
from ticketing.cli.locking.holder import holder_of
from ticketing.cli.locking.obtain import Ask
from ticketing.inputs.client_file import ConnectionFlags, find_access

FREE = "k is held by another"
BY_WHOM = "k is held by shop host-a 41 (token 1883295816089600, 12.3 s of its lease left; 2 wait)"


@pytest.mark.parametrize("wait_s", [0, 5])
def test_a_lock_that_was_not_had_names_its_holder(fake_admin: FakeAdmin, wait_s: int) -> None:
    fake_admin.on("GET", "/v1/locks/k", {"lock": lock("k"), "waiters": [], "waiting": 2, "next": None})
    access = find_access(ConnectionFlags(), {}, Path.cwd())
    ask = Ask(key="k", wait_s=wait_s, lease_s=1, budget_s=0)
    failed = acquiring._with_holder(CommandFailed(FREE, 3), access, ask)
    assert failed.code == 3
    assert str(failed) == (
        BY_WHOM if not wait_s else f"{FREE}: it is held by{BY_WHOM.partition('held by')[2]}"
    )


def test_where_the_holder_is_not_known_nothing_is_made_up(fake_admin: FakeAdmin) -> None:
    access = find_access(ConnectionFlags(), {}, Path.cwd())
    assert holder_of(access, "k") == ""  # nothing is served there
    fake_admin.on("GET", "/v1/locks/k", {"lock": None, "waiters": [], "waiting": 0, "next": None})
    assert holder_of(access, "k") == ""
    fake_admin.on("GET", "/v1/locks/k", {"lock": lock("k"), "waiters": [], "waiting": 0, "next": None})
    assert holder_of(access, "k") != ""
    asked = len(fake_admin.asked)
    elsewhere = find_access(ConnectionFlags(addrs=["other:1"]), {}, Path.cwd())
    assert holder_of(elsewhere, "k") == ""
    Path("admin.toml").write_text("nonsense")
    assert holder_of(access, "k") == ""
    assert len(fake_admin.asked) == asked
