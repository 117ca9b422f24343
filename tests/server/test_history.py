"""The history on disk: its bounds, and that none of its faults reaches locks or the saved state."""

import sys
import threading
from contextlib import closing
from random import Random
from types import SimpleNamespace

import pytest

from tests.support.raw_http import request
from tests.support.standalone import standalone
from tests.support.waiting import until
from ticketing.locks.table.record import LockRecord
from ticketing.node.admin.history import Search
from ticketing.node.admin.recorder import RELEASED, REVOKED, Batch, rows_of
from ticketing.raft.types import MIB
from ticketing.server.history import store as store_module
from ticketing.server.history import worker
from ticketing.server.history.store import FILE, FOLDER, HistoryStore
from ticketing.server.settings import HistorySettings
from ticketing.units import SECOND

START_MS = 1_800_000_000_000


def write(store, first, count=1, outcome=RELEASED, key=None):
    """Write grants number `first` and up, which end ten to the second, with the longest keys and names."""
    rng, rows = Random(first), []
    for number in range(first, first + count):
        held = LockRecord(
            key or rng.randbytes(64).hex().encode(), (1 << 51) + number, 0, 1, "n" * 64, 30, at(number), 0
        )
        rows += rows_of(held, at(number), outcome, 1)
    store.write(
        [Batch(str(first), at(first), str(first + count), at(first + count), rows)], at(first + count)
    )


def at(number):
    return START_MS + 100 * number


def found(store, **filters):
    return store.search(Search(**{"kinds": ("released", "revoked")} | filters), at(10**6))


def set_free(monkeypatch, free):
    monkeypatch.setattr(store_module.shutil, "disk_usage", lambda _path: SimpleNamespace(free=free))


@pytest.fixture
def store(request, tmp_path):
    with closing(HistoryStore(tmp_path, HistorySettings(**getattr(request, "param", {})))) as store:
        yield store


def test_default_size_holds_a_day_at_ten_grants_a_second(store):
    write(store, 0, 8_640)
    store.close()
    assert (store.fault, store.path.stat().st_mode & 0o777) == (None, 0o600)
    assert 100 * store.path.stat().st_size < HistorySettings().max_bytes


@pytest.mark.parametrize("store", [{"max_bytes": MIB}], indirect=True)
def test_full_history_drops_old_releases_before_a_revocation(store):
    write(store, 0, outcome=REVOKED)
    for first in range(1, 8_000, 1_000):
        write(store, first, 1_000)
    kept = found(store, limit=10_000)
    revoked, *released = sorted(row.last_ms for row in kept.rows)
    assert (revoked, len(released) > 2_000) == (at(0), True)
    assert released == [at(number) for number in range(8_001) if at(number) >= kept.since_ms]
    store.close()
    assert store.path.stat().st_size <= MIB


def test_old_grants_are_deleted_on_an_idle_node(store):
    write(store, 0, 3, REVOKED)
    store.write([], at(1) + HistorySettings().max_age_ms)
    assert [row.last_ms for row in found(store).rows] == [at(2)]


@pytest.mark.parametrize("key", ["좌석/1", "a\0b", "'%_\"\\", "007"])
def test_any_key_is_found_as_it_was_written(store, key):
    write(store, 0, key=key.encode())
    write(store, 1, key=b"other")
    for filters in ({"key": key.encode()}, {"prefix": key[:2].encode()}):
        assert [row.key for row in found(store, **filters).rows] == [key]


def test_full_disk_pauses_the_history_and_leaves_a_gap(store, monkeypatch):
    write(store, 0)
    set_free(monkeypatch, MIB)
    write(store, 1)
    assert "MiB free" in found(store).fault
    assert [gap.from_ms for gap in found(store).gaps] == [at(1)]
    monkeypatch.undo()
    write(store, 2)
    rows, _, (gap,), fault = found(store)
    assert (len(rows), gap.from_ms, gap.to_ms, fault) == (2, at(1), at(2), None)


@pytest.mark.parametrize("intact_bytes", [0, 8_192])
def test_damaged_file_is_replaced(store, intact_bytes):
    write(store, 0, 100)
    store.close()
    content = store.path.read_bytes()
    store.path.write_bytes(content[:intact_bytes].ljust(len(content), b"x"))
    write(store, 100)
    assert "damaged" in store.fault
    write(store, 101)
    assert (len(found(store).rows), found(store).since_ms, store.fault) == (1, at(101), None)


def test_only_a_members_first_batch_changes_the_times_that_the_seal_checks(store, tmp_path):
    store.write([], at(0))
    found(store)
    store.erase()
    assert list(tmp_path.iterdir()) == []
    write(store, 0)
    before = tmp_path.stat().st_ctime_ns
    store.erase()
    write(store, 1)
    store.close()
    assert tmp_path.stat().st_ctime_ns == before


async def stop(server):
    server.service.node.begin_stop()
    await server.service.run()


async def test_hung_history_delays_neither_grants_nor_the_saved_state(tmp_path, monkeypatch):
    repaired = threading.Event()
    monkeypatch.setattr(HistoryStore, "write", lambda *_: repaired.wait())
    monkeypatch.setattr(worker, "WRITE_S", 0.001)
    monkeypatch.setattr(worker, "CLOSE_S", 0.01)
    try:
        async with standalone(tmp_path, resume_ns=60 * SECOND) as server:
            await until(lambda: "too slow" in server.output.getvalue(), "the warning")
            await server.hold("k")
            status, body = await request(server.admin, "GET", "/v1/history")
            assert (status, body["error"]["code"]) == (503, "no_history")
            await stop(server)
        assert (tmp_path / "saved").exists()
    finally:
        repaired.set()


@pytest.mark.parametrize("fault", ["a file in its place", "no SQLite"])
async def test_node_serves_without_a_usable_history(tmp_path, monkeypatch, fault):
    if fault == "no SQLite":
        monkeypatch.setitem(sys.modules, "ticketing.server.history.database", None)
    else:
        (tmp_path / FOLDER).touch()
    async with standalone(tmp_path) as server:
        await server.hold("k")
        assert FILE in (await server.get("/v1/history"))["fault"]


async def test_history_makes_room_for_the_saved_state(tmp_path, monkeypatch):
    monkeypatch.setattr(worker, "CLOSE_S", 30)
    async with standalone(tmp_path, resume_ns=60 * SECOND) as server:
        await server.get("/v1/history")
        set_free(monkeypatch, 0)
        await stop(server)
    assert (list((tmp_path / FOLDER).iterdir()), (tmp_path / "saved").exists()) == ([], True)


async def test_turning_it_off_deletes_the_history(store, tmp_path):
    write(store, 0)
    store.close()
    async with standalone(tmp_path, history=HistorySettings(enabled=False)) as server:
        await until(lambda: not store.path.exists(), "the deletion")
        await server.hold("k")
        status, body = await request(server.admin, "GET", "/v1/history")
        assert (status, body["error"]["code"]) == (409, "history_off")
    assert list((tmp_path / FOLDER).iterdir()) == []
