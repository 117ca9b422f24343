"""The history on disk: its bounds, and that none of its faults reaches locks or the saved state."""

import asyncio
import os
import sqlite3
import threading
from contextlib import closing

import pytest

from tests.server.history.grants import at, found, set_free, write
from tests.support.cluster import run_ticketing
from tests.support.raw_http import request, request_raw
from tests.support.standalone import standalone
from tests.support.waiting import until
from ticketing.common.units import MS, SECOND
from ticketing.operate.api_client.client import Reply
from ticketing.operate.api_client.health import cluster_health
from ticketing.protocol.reports.models import mentions
from ticketing.server.history import worker
from ticketing.server.history.files import DAMAGED_FILE, FILE, FOLDER
from ticketing.server.history.store import HistoryError, HistoryStore
from ticketing.server.locks.table.record import Ended, LockRecord
from ticketing.server.locks.token_names import holder_label
from ticketing.server.node.management.recorder import RELEASED, REVOKED, Batch, rows_of, running_entry
from ticketing.server.raft.types import MIB
from ticketing.server.shell.settings import HistorySettings


def test_default_size_holds_a_day_at_ten_grants_a_second(store):
    write(store, 0, 8_640)
    store.close()
    assert (store.fault, store.path.stat().st_mode & 0o777) == (None, 0o600)
    assert 100 * store.path.stat().st_size < HistorySettings().max_bytes


@pytest.mark.parametrize("store", [{"max_bytes": MIB}], indirect=True)
def test_full_history_drops_old_releases_before_a_revocation(store):
    write(store, 0, outcome=REVOKED)
    for first in range(1, 16_000, 1_000):
        write(store, first, 1_000)
    kept = found(store, limit=20_000)
    revoked, *released = sorted(row.last_ms for row in kept.rows)
    assert (revoked, 5_000 < len(released) < 16_000) == (at(0), True)
    assert released == [at(number) for number in range(16_001) if at(number) >= kept.coverage.since_ms]
    store.close()
    assert store.path.stat().st_size <= MIB


def test_old_grants_are_deleted_on_an_idle_node(store):
    write(store, 0, 3, REVOKED)
    store.write([], at(1) + HistorySettings().max_age_ms)
    assert [row.last_ms for row in found(store).rows] == [at(2)]


@pytest.mark.parametrize("restarts", [False, True])
def test_expired_keys_leave_the_files_of_an_idle_node(store, restarts):
    write(store, 0, key=b"customer/17")
    store.write([], at(1), [{"number": 1, "time_ms": at(1), "key": "customer/17"}])
    if restarts:
        store.close()
    store.write([], at(2) + HistorySettings().max_age_ms)
    assert [each.name for each in store.path.parent.iterdir() if b"customer" in each.read_bytes()] == []


@pytest.mark.parametrize(
    ("ends", "cause"),
    [
        (["stop"], "stopped"),
        (["stop", "stop"], "stopped"),
        (["crash"], "not_recorded"),
        (["stop", "crash"], "not_recorded"),
        (["crash", "stop"], "not_recorded"),
        (["lose a batch"], "not_recorded"),
        (["stop", "run the last release"], "not_recorded"),
    ],
)
def test_gap_says_whether_the_previous_processes_recorded_everything(
    store, tmp_path, monkeypatch, ends, cause
):
    write(store, 0)
    for end in ends:
        if end == "lose a batch":
            with monkeypatch.context() as patch:
                set_free(patch, MIB)
                write(store, 1)
            store.write([], at(2))
        if end == "run the last release":  # It leaves the mark, and stores events.
            store._open().mark_stop()
            store.write([], at(1), [{"number": 1, "time_ms": at(1)}])
        store.stop() if end in ("stop", "lose a batch") else store.close()
        store = HistoryStore(tmp_path, HistorySettings())
        store.start()
    with closing(store):
        assert [(gap.from_ms, gap.why) for gap in found(store).coverage.gaps] == [(at(1), cause)]
        write(store, 5)
        write(store, 7)
        assert [gap.why for gap in found(store).coverage.gaps] == [cause, "not_recorded"]


@pytest.mark.parametrize("key", ["좌석/1", "a\0b", "'%_\"\\", "007"])
def test_any_key_is_found_as_it_was_written(store, key):
    write(store, 0, key=key.encode())
    write(store, 1, key=b"other")
    for filters in ({"key": key.encode()}, {"prefix": key[:2].encode()}):
        assert [row.key for row in found(store, **filters).rows] == [key]


def released(held, ended_ms, next_token):
    return rows_of(running_entry(held, ended_ms)._replace(outcome=RELEASED, next_token=next_token))


@pytest.mark.parametrize(("wall_ms", "ended_ms"), [(at(3), at(3)), (0, at(5)), (at(0), at(1))])
def test_release_replaces_the_running_grant(store, wall_ms, ended_ms):
    held = LockRecord(b"seat", 70, 0, 1, holder_label("shop", "team", "order 7"), 30, at(1), 0)
    end = Ended(held, at(5) * MS, 74, wall_ms, expired=False, by="")
    store.write([Batch("a", at(0), "b", at(2), running=[held]), Batch("b", at(2), "c", at(9), [end])], at(9))
    assert found(store, key=b"seat").rows == released(held, ended_ms, 74)


def test_each_release_of_a_batch_keeps_its_own_holder(store):
    labels = ["", holder_label("shop", "team", "order 7"), "shop", "shop", ""]
    grants = [LockRecord(b"seat", token, 0, 1, label, 30, at(1), 0) for token, label in enumerate(labels, 1)]
    ends = [Ended(held, 0, held.token + 1, at(2), expired=False, by="") for held in grants]
    store.write([Batch("a", at(0), "b", at(3), ends)], at(3))
    expected = [row for held in grants for row in released(held, at(2), held.token + 1)]
    assert sorted(found(store, key=b"seat").rows) == expected


def test_a_statement_that_fails_halfway_stores_none_of_its_blocks(store):
    write(store, 0, key=b"k")
    store.close()
    with closing(sqlite3.connect(store.path)) as db:
        db.execute(f"CREATE UNIQUE INDEX obstacle ON blocks (outcome) WHERE last_ms > {at(2)}")
    write(store, 1, count=3_000, key=b"k")
    assert "UNIQUE" in store.fault
    assert [row.last_ms for row in found(store, key=b"k").rows] == [at(0)]


def test_key_is_found_in_every_span(store):
    numbers = [900_000, 20_001, 20_000, 0]
    for number in reversed(numbers):
        write(store, number, key=b"k")
    assert [row.last_ms for row in found(store, key=b"k").rows] == list(map(at, numbers))


def test_full_disk_pauses_the_history_and_leaves_a_gap(store, monkeypatch):
    write(store, 0)
    set_free(monkeypatch, MIB)
    write(store, 1)
    assert "MiB free" in found(store).coverage.fault
    assert [gap.from_ms for gap in found(store).coverage.gaps] == [at(1)]
    monkeypatch.undo()
    write(store, 2)
    rows, coverage = found(store)
    (gap,) = coverage.gaps
    assert (len(rows), gap.from_ms, gap.to_ms, coverage.fault) == (2, at(1), at(2), None)


@pytest.mark.parametrize("intact_bytes", [0, 8_192])
@pytest.mark.parametrize("store", [{"max_bytes": MIB, "max_age_ms": 1 << 50}], indirect=True)
def test_damaged_file_is_set_aside_within_the_size_limit(store, intact_bytes):
    write(store, 0, 7_000)
    store.close()
    content = store.path.read_bytes()
    store.path.write_bytes(damaged := content[:intact_bytes].ljust(len(content), b"x"))
    with pytest.raises(HistoryError, match="moved the file"):
        found(store)
    write(store, 7_000)
    assert (len(found(store).rows), found(store).coverage.since_ms, store.fault) == (1, at(7_000), None)
    aside = store.path.with_name(DAMAGED_FILE)
    assert aside.read_bytes().endswith(damaged[100:])  # Opening the file changes a counter in its header.
    assert [loss.event for loss in store.losses] == ["history damaged"]
    write(store, 7_001, 7_000)
    assert len(found(store, limit=9_999).rows) == 7_001
    store.close()
    assert aside.stat().st_size + store.path.stat().st_size == MIB
    store.erase()
    assert list(aside.parent.iterdir()) == []


@pytest.mark.parametrize(
    ("text", "expected"),
    [("17", ["order 17", "order-17,vip", "주문17"]), ("order 17", ["order 17"]), ("[*]", ["a [*]"])],
)
def test_note_matches_whole_words_on_disk_and_in_memory(store, text, expected):
    notes = ["order 17", "order 170", "order-17,vip", "a17", "a [*]", "주문17", ""]
    for number, note in enumerate(notes):
        write(store, number, note=note)
    assert sorted(row.note for row in found(store, note=text).rows) == expected
    assert [note for note in notes if mentions(note, text)] == expected


def test_events_come_in_pages_and_end_with_the_age_limit(store):
    write(store, 0)
    events = [{"number": number, "time_ms": at(number)} for number in range(1_500)]
    store.write([], at(1_500), events)
    newest = store.events(1 << 62)
    assert store.events(int(newest.next)).events + newest.events == events
    store.write([], at(1_499) + HistorySettings().max_age_ms)
    assert store.events(1 << 62) == (events[-1:], None)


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


@pytest.mark.costly
async def test_hung_history_delays_neither_grants_nor_the_saved_state(tmp_path, monkeypatch):
    repaired = threading.Event()
    monkeypatch.setattr(HistoryStore, "write", lambda *_: repaired.wait())
    monkeypatch.setattr(worker, "WRITE_S", 0.001)
    monkeypatch.setattr(worker, "CLOSE_S", 0.01)
    monkeypatch.setattr(worker, "ANSWER_S", 0.01)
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


async def test_writes_continue_during_a_long_search(tmp_path, monkeypatch):
    monkeypatch.setattr(worker, "WRITE_S", 0.01)
    monkeypatch.setattr("ticketing.server.history.store.TURN_S", 0)
    stored = []

    def step_until_a_write(scan, database):
        stored.append(database.blocks.last_id)
        return stored[-1] == stored[0]

    monkeypatch.setattr("ticketing.server.history.scan.Scan.step", step_until_a_write)
    async with standalone(tmp_path) as server:
        search = asyncio.create_task(server.get("/v1/history?prefix=k"))
        await until(lambda: stored, "the search")
        await server.hold("k")
        assert (await search)["gaps"] == []


async def test_node_serves_without_a_usable_history(tmp_path, monkeypatch):
    monkeypatch.setattr(worker, "WRITE_S", 0.01)
    (tmp_path / FOLDER).touch()
    async with standalone(tmp_path) as server:
        await server.hold("k")
        assert FILE in (await server.get("/v1/history"))["fault"]
        await until(lambda: "Cannot keep the history" in server.output.getvalue(), "the warning")
        health = cluster_health([Reply("node-1", server.admin, await server.get("/v1/status"))])
        assert [each.level for each in health.findings if each.code == "history_failed"] == ["notice"]
        assert b"ticketing_history_fault 1" in (await request_raw(server.admin, "GET", "/metrics"))[-1]


@pytest.mark.process
async def test_node_serves_on_a_python_without_sqlite(make_cluster, tmp_path):
    (tmp_path / "sqlite3.py").write_text("import _absent_sqlite3")
    cluster = make_cluster(1)
    (node,) = cluster.nodes
    node.program = f"{tmp_path}{os.pathsep}{node.program}"
    cluster.start()
    await cluster.wait_healthy(60)
    assert run_ticketing("acquire", "k", "--wait", "30", folder=cluster.folder).status == 0
    await node.logged("Cannot keep the history")
    assert not (node.folder / "state" / FOLDER / FILE).exists()


@pytest.mark.costly
async def test_history_yields_a_full_disk_only_when_a_state_file_needs_it(tmp_path, monkeypatch):
    async with standalone(tmp_path) as server:
        await server.get("/v1/history")
        set_free(monkeypatch, 0)
        await server.get("/v1/history")
        assert (tmp_path / FOLDER / FILE).exists()

        def write_unless_full(*_):
            if any((tmp_path / FOLDER).iterdir()):
                raise OSError("No space left on device")

        monkeypatch.setattr("ticketing.server.shell.shell.write_atomically", write_unless_full)
        stored = threading.Event()
        server.service.shell.store("record", b"", stored.set)
        await until(
            lambda: stored.is_set() and "no room for a state file" in server.output.getvalue(), "the write"
        )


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
