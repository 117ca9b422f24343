"""Which columns of `locks list` a narrow terminal keeps."""

from ticketing.cli.commands.locks.text import lock_block
from ticketing.console.page.layout import Layout
from ticketing.console.text import UNICODE, plain
from ticketing.reports.models import Lock


def test_80_columns_keep_the_kind_and_the_time_held_beside_the_longest_values():
    grant = {
        "token": "1" * 16,
        "name": "n" * 64,
        "granted_at_ms": 1,
        "lease_left_ms": 249_000,
        "note": "x" * 99,
    }
    locks = [
        Lock("catalog", shared=True, in_use=2, **grant),
        Lock("k" * 128, slot=999, in_use=1_000, limit=1_000, own_limit=2_000, **grant),
    ]
    titles, reader, *_ = map(plain, Layout(80, UNICODE).lines([lock_block(locks)]))
    assert titles.split() == ["KEY", "HOLDER", "HELD", "LEFT", "WAITERS", "TYPE"]
    assert reader.endswith("shared by 2")
