"""The revocations that the table records for the audit log."""

from ticketing.server.locks.change import ChangeOwner
from ticketing.server.locks.commands import Revoke
from ticketing.server.locks.table.table import LockTable

FIRST = 1 << 50


def table() -> LockTable:
    made = LockTable(FIRST)
    made.apply([ChangeOwner(b"k", 0, 7, 10, 0, "shop\nteam")], 0)
    return made


def test_revocation_records_the_old_holder_and_the_next_token() -> None:
    made = table()
    command = Revoke("id", ChangeOwner(b"k", FIRST, 8, 10), "ops", "stuck")
    made.apply([command], 0)
    assert made.revocations == [(command, 7, "shop", FIRST + 1, "team")]


def test_failed_or_repeated_revocation_is_not_recorded() -> None:
    made = table()
    made.apply([Revoke("id", ChangeOwner(b"k", FIRST + 5), "ops", "")], 0)
    made.apply([Revoke("id", ChangeOwner(b"k", FIRST), "ops", "")], 0)
    made.apply([Revoke("other", ChangeOwner(b"free", 0), "ops", "")], 0)
    assert made.revocations == []
    assert made.held[b"k"].token == FIRST
