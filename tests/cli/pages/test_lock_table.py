"""Which columns of `locks list` a narrow terminal keeps."""

import re

import pytest

from ticketing.cli.commands.locks.text import lock_block, lock_table
from ticketing.operate.console.page.layout import Layout
from ticketing.operate.console.text import UNICODE, plain
from ticketing.protocol.reports.models import Lock


@pytest.mark.parametrize(
    ("note", "by_lease", "last_titles"),
    [
        (None, False, ["LEFT", "WAITERS", "TYPE"]),
        ("x" * 99, False, ["WAITERS", "TYPE", "NOTE"]),
        ("x" * 99, True, ["LEFT", "WAITERS", "TYPE"]),
    ],
)
def test_80_columns_keep_the_kind_and_the_time_held_beside_the_longest_values(note, by_lease, last_titles):
    grant = {
        "token": "1" * 16,
        "name": "n" * 64,
        "granted_at_ms": 1,
        "lease_left_ms": 249_000,
        "note": note,
    }
    locks = [
        Lock("catalog", shared=True, in_use=2, **grant),
        Lock("k" * 128, slot=999, in_use=1_000, limit=1_000, own_limit=2_000, **grant),
    ]
    titles, reader, *_ = map(plain, Layout(80, UNICODE).lines([lock_block(locks, by_lease=by_lease)]))
    assert titles.split() == ["KEY", "HOLDER", "HELD", *last_titles]
    assert "shared" in reader


@pytest.mark.parametrize(
    ("key", "shown"),
    [("a\x1b", r"a\x1b"), ("a\\", r"a\\"), ("e\u0301", "\xe9 (NFD)"), ("\u0301a", r"\u0301a")],
)
def test_one_odd_row_among_plain_ones_is_escaped(key, shown):
    locks = [Lock("plain", "1", note="fine", lease_s=30), Lock(key, "2\n", note="a\rb", lease_s=30.0)]
    _, first, second = (re.split("  +", line) for line in lock_table(locks, with_age=False))
    assert first == ["plain", "1", "-", "-", "30 s", "-", "fine"]
    assert second == [shown, r"2\x0a", "-", "-", "30.0 s", "-", r"a\x0db"]
