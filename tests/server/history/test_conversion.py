"""The files of older versions open whole, whatever interrupts the conversion. The git history has those versions."""

import asyncio
import itertools
import json
import os
import resource
import shutil
import signal
import sqlite3
from contextlib import closing
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import NamedTuple, get_type_hints

import pytest

from tests.server.history import random_history, sale
from tests.server.history.grants import run_in, set_free
from tests.server.history.random_history import END_MS, SECONDS, answers, exported, page_of, record, searched
from tests.support.cluster import checkout
from tests.support.releases import LAST_VERSION, RELEASES
from tests.support.sampling import sample
from ticketing.server.history import store as store_module
from ticketing.server.history.connection import Connection
from ticketing.server.history.files import DAMAGED_FILE, FILE, FOLDER, OLD_FILE
from ticketing.server.history.format1 import migration
from ticketing.server.history.store import HistoryStore
from ticketing.server.history.worker import HistoryWorker
from ticketing.server.node.management.history import Search
from ticketing.server.node.management.recorder import RELEASED, GrantRow
from ticketing.server.raft.types import MIB
from ticketing.server.shell.settings import HistorySettings

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("commit", ["3d251aa9"], ids=["1.9.0"])]

SEED, CALM, HALF = 1, 40, SECONDS // 2
SPANS = 5
"""The calm history has this many."""
TIGHT = store_module.FREE_BYTES - 32 * MIB
"""With this much free space, the two files share the smallest size limit."""


@pytest.fixture
def old_version(previous):
    """Let the older version record some seconds in a folder, and return its answers."""

    def run(folder, first=0, end=SECONDS, seed=SEED, busy=CALM, count=0, program=previous, turn_s=None):
        folder.mkdir(exist_ok=True)
        arguments = {
            "folder": str(folder),
            "seed": seed,
            "busy": busy,
            "first": first,
            "end": end,
            "count": count,
            "turn_s": turn_s,
        }
        return json.loads(run_in(program, random_history, json.dumps(arguments)))

    return run


@pytest.fixture
def one_span_a_write(monkeypatch):
    monkeypatch.setattr(migration, "TURN_S", 0)


def opened(folder, **settings):
    return closing(HistoryStore(folder, HistorySettings(**settings)))


def convert(store, now_ms=END_MS):
    store.write([], now_ms)
    while store.converting:
        store.write([], now_ms)
    assert store.fault is None


def converted(folder, count=0, seed=SEED):
    with opened(folder) as store:
        convert(store)
        return answers(store, seed, count)


def assert_names_what_it_lacks(export, whole):
    """Each grant must be there as it ended, or else end in a gap or before the history begins."""
    present = {json.dumps(each) for each in export["grants"]}
    periods = [(0, export["since_ms"] or END_MS), *((gap["from_ms"], gap["to_ms"]) for gap in export["gaps"])]
    for each in whole["grants"]:
        if each["ended_ms"] and json.dumps(each) not in present:
            assert any(from_ms <= each["ended_ms"] <= to_ms for from_ms, to_ms in periods), each


def copy(source, target):
    shutil.rmtree(target, ignore_errors=True)
    return shutil.copytree(source, target)


def in_child(work):
    """Return the exit code of a forked process, which is negative after a signal."""
    if (pid := os.fork()) == 0:
        code = 1
        try:
            code = work()
        finally:
            os._exit(code)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


@pytest.fixture(params=["roomy", "tight"])
def disk(request, monkeypatch):
    """On a tight disk, the conversion also deletes rows from the old file."""
    if request.param == "tight":
        set_free(monkeypatch, TIGHT)
        monkeypatch.setattr(store_module, "SIZE_MIN", 124_576)  # Empty tables take a page each.
    return request.param


@pytest.mark.parametrize("seed", sample(range(20), [0]))
def test_written_and_converted_files_give_the_old_versions_answers(old_version, tmp_path, seed):
    # Where the limit cuts a millisecond with several ends, the older version may leave out the newest of them.
    busy, count = 1_000, 60
    expected = old_version(tmp_path / "converted", seed=seed, busy=busy, count=count)
    old_version(tmp_path / "half", end=HALF, seed=seed, busy=busy)
    (tmp_path / "written").mkdir()
    assert sum(bool(each["body"]["events"]) for each in expected[1:]) > count // 3
    for name, first in (("written", 0), ("half", HALF), ("converted", SECONDS)):
        with opened(tmp_path / name) as store:
            record(store, seed, busy, first)
        for one, other in zip(converted(tmp_path / name, count, seed), expected, strict=True):
            assert one == other, name


def test_compiled_build_converts(old_version, tmp_path, monkeypatch):
    # mypyc replaces the annotation of an optional field by `type`.
    fields = [(name, hint if type(hint) is type else type) for name, hint in get_type_hints(GrantRow).items()]
    monkeypatch.setattr("ticketing.server.history.format1.old_file.GrantRow", NamedTuple("GrantRow", fields))
    expected = old_version(tmp_path)
    assert converted(tmp_path) == expected


def test_file_without_events_and_empty_file_open(old_version, tmp_path):
    (whole,) = old_version(tmp_path)
    with closing(sqlite3.connect(tmp_path / FOLDER / OLD_FILE)) as db:
        db.execute("DROP TABLE events")  # As in version 1.2.
    assert converted(tmp_path) == [whole | {"events": [[], None]}]
    (tmp_path / FOLDER / OLD_FILE).write_bytes(b"")
    assert converted(tmp_path) == [whole | {"events": [[], None]}]


@pytest.mark.usefixtures("one_span_a_write")
def test_newest_grants_come_first_and_a_shrinking_gap_names_the_rest(old_version, store, tmp_path):
    old_version(tmp_path)
    with closing(sqlite3.connect(tmp_path / FOLDER / OLD_FILE)) as db, db:
        db.execute(
            "DELETE FROM grants WHERE outcome = 0 OR last_ms - granted_ms > 5000"
        )  # These keep the gap wide.
    whole, counts, gap_ends = old_version(tmp_path, first=SECONDS)[0]["export"], [], []
    for _ in range(SPANS - 1):
        store.write([], END_MS)
        export = exported(store)
        assert export["grants"] == whole["grants"][-len(export["grants"]) :]
        assert_names_what_it_lacks(export, whole)
        assert len(searched(store, Search()).coverage.gaps) == len(export["gaps"])
        counts.append(len(export["grants"]))
        gap_ends += (gap["to_ms"] for gap in export["gaps"] if gap not in whole["gaps"])
    assert counts == sorted(set(counts))
    assert gap_ends == sorted(gap_ends, reverse=True)
    assert gap_ends[-1] < gap_ends[0]


def watch_steps(patch, on_step):
    """Call `on_step` before each SQL statement that changes a file, and before each deletion of a file."""
    connect, unlink = Connection.executescript, Path.unlink

    def traced(db, script):
        reading = ("SELECT", "PRAGMA page", "PRAGMA freelist")
        db.set_trace_callback(lambda text: text.strip().startswith(reading) or on_step(text))
        return connect(db, script)

    patch.setattr(Connection, "executescript", traced)
    patch.setattr(
        Path, "unlink", lambda path, **options: (on_step(f"unlink {path.name}"), unlink(path, **options))
    )


def test_many_events_take_few_statements(old_version, store, tmp_path, monkeypatch):
    # Each statement waits for the interpreter lock, so one for each event would stall a busy node's history.
    count, steps = 2_500, []
    events = [{"time_ms": END_MS, "number": number} for number in range(2 * count)]
    old_version(tmp_path)
    with closing(sqlite3.connect(tmp_path / FOLDER / OLD_FILE)) as db, db:
        db.execute("DELETE FROM events")
        db.executemany(
            "INSERT INTO events VALUES (NULL, ?, ?)", [(END_MS, json.dumps(each)) for each in events[:count]]
        )
    watch_steps(monkeypatch, steps.append)
    store.write([], END_MS, events[count:])
    store.close()
    with closing(sqlite3.connect(store.path)) as db:
        assert [json.loads(each) for (each,) in db.execute("SELECT event FROM events ORDER BY id")] == events
    assert sum("CREATE" not in step for step in steps) < 112


@pytest.mark.usefixtures("one_span_a_write", "disk")
def test_kill_at_each_step_loses_nothing(old_version, tmp_path, monkeypatch):
    expected = old_version(tmp_path / "old")

    def convert_until(last_step):
        steps = itertools.count()
        watch_steps(monkeypatch, lambda _: next(steps) == last_step and os.kill(os.getpid(), signal.SIGKILL))
        with opened(folder) as store:
            convert(store)
        return 0

    for step in itertools.count():
        folder = copy(tmp_path / "old", tmp_path / "new")
        code = in_child(lambda step=step: convert_until(step))
        assert converted(folder) == expected, step
        if code != -signal.SIGKILL:
            break
    assert (code, step > 10 * SPANS, (folder / FOLDER / OLD_FILE).exists()) == (0, True, False)


@pytest.mark.usefixtures("one_span_a_write", "disk")
@pytest.mark.parametrize("disk", ["tight"], indirect=True)
def test_old_file_loses_nothing_before_the_new_one_is_flushed(old_version, tmp_path, monkeypatch):
    old_version(tmp_path)
    steps, flushed, deletions = [], True, set()
    watch_steps(monkeypatch, steps.append)
    converted(tmp_path)
    for step in steps:
        if step.startswith(("DELETE FROM grants", f"unlink {OLD_FILE}")):
            assert flushed, step
            deletions.add(step.split()[0])
        flushed = "wal_checkpoint" in step or (flushed and "INTO data" not in step)
    assert deletions == {"DELETE", "unlink"}


@pytest.mark.usefixtures("one_span_a_write", "disk")
def test_failed_write_at_each_size_loses_nothing(old_version, tmp_path):
    expected = old_version(tmp_path / "old")

    def convert_within(limit_bytes):
        resource.setrlimit(resource.RLIMIT_FSIZE, (limit_bytes, limit_bytes))
        faults = []
        with opened(folder) as store:
            for _ in range(SPANS + 1):
                store.write([], END_MS)
                faults.append(store.fault)
        return 2 if any(faults) else 0

    for limit_bytes in itertools.count(0, 8_192):
        folder = copy(tmp_path / "old", tmp_path / "new")
        code = in_child(lambda limit_bytes=limit_bytes: convert_within(limit_bytes))
        assert converted(folder) == expected, limit_bytes
        if code != 2:
            break
    assert (code, limit_bytes > 100_000) == (0, True)


@pytest.mark.usefixtures("one_span_a_write")
def test_full_disk_pauses_the_conversion(old_version, store, tmp_path, monkeypatch):
    whole = old_version(tmp_path)[0]["export"]
    store.write([], END_MS)
    with monkeypatch.context() as patch:
        set_free(patch, MIB)
        store.write([], END_MS)
        assert (store.converting, "MiB free" in store.fault) == (False, True)
        assert_names_what_it_lacks(exported(store), whole)
    convert(store)
    assert exported(store) == whole


@pytest.fixture(params=["1.10.0", LAST_VERSION])
def converting_version(request):
    return request.param


@pytest.fixture
def converting_release(converting_version, old_version):
    """Like `old_version`, for a release that converts format 1. Each of its writes converts one span."""
    return partial(old_version, program=checkout(RELEASES[converting_version]), turn_s=0)


@pytest.mark.parametrize("writes", sample(range(1, SPANS + 1), [1, SPANS]))
@pytest.mark.parametrize("grows", [False, True], ids=["as left", "old file has grown since"])
def test_conversion_that_an_earlier_release_began_ends_whole(
    old_version, converting_version, converting_release, tmp_path, writes, grows
):
    (whole,) = old_version(tmp_path / "whole")
    folder, upgrade = tmp_path / "mixed", 32 if grows else SECONDS - writes
    old_version(folder, end=upgrade - 1)
    converting_release(folder, first=upgrade - 1, end=upgrade + writes - grows)
    if grows:
        old_version(folder, first=upgrade + writes - 1)
    # Only 1.10 keeps the old file after it has converted the last span.
    unfinished = grows or writes + 1 < SPANS  # The write of the second before `upgrade` converts a span too.
    assert (folder / FOLDER / OLD_FILE).exists() == (unfinished or converting_version == "1.10.0")
    (again,) = converted(folder)
    assert (again["export"]["grants"], again["events"]) == (whole["export"]["grants"], whole["events"])
    assert all(gap in again["export"]["gaps"] for gap in whole["export"]["gaps"])
    assert not (folder / FOLDER / OLD_FILE).exists()


@pytest.mark.usefixtures("one_span_a_write", "disk")
@pytest.mark.parametrize("writes", sample(range(1, SPANS + 1), [2, SPANS]))
def test_rollback_to_an_earlier_release_has_everything(old_version, converting_release, tmp_path, writes):
    expected = old_version(tmp_path / "whole")
    folder, upgrade = tmp_path / "mixed", 26
    old_version(folder, end=upgrade)
    with opened(folder) as store:
        record(store, SEED, CALM, upgrade, upgrade + writes)
    assert converting_release(folder, first=upgrade + writes) == expected


@pytest.mark.usefixtures("one_span_a_write")
@pytest.mark.parametrize("evicts", [True, False])
def test_second_upgrade_names_the_grants_that_the_older_version_evicted(old_version, store, tmp_path, evicts):
    (whole,) = old_version(tmp_path / "whole")
    old_version(tmp_path, end=SECONDS - 1)
    with closing(sqlite3.connect(tmp_path / FOLDER / OLD_FILE)) as db, db:
        db.execute("UPDATE events SET time_ms = time_ms - 60000 WHERE id = 1")
    store.write([], END_MS)
    store.close()
    old_version(tmp_path, first=SECONDS - 1)
    if evicts:  # As at the size limit, which keeps the events and the rare outcomes for longer.
        until_ms = random_history.START_MS + 1_000 * HALF
        with closing(sqlite3.connect(tmp_path / FOLDER / OLD_FILE)) as db, db:
            db.execute("DELETE FROM grants WHERE outcome <= ? AND last_ms <= ?", (RELEASED, until_ms))
            db.execute("UPDATE progress SET since_ms = ?", (until_ms + 1,))
    convert(store)
    export = exported(store)
    assert_names_what_it_lacks(export, whole["export"])
    assert (export == whole["export"]) == (not evicts)


async def test_export_continues_in_the_first_second_after_the_upgrade(old_version, tmp_path):
    grants = old_version(tmp_path)[0]["export"]["grants"]
    history = SimpleNamespace(record=lambda: None, take=list)
    node = SimpleNamespace(
        history=history, events=SimpleNamespace(read=lambda *_: SimpleNamespace(events=[]))
    )
    worker = HistoryWorker(node, tmp_path, HistorySettings(max_age_ms=1 << 50), print, str)
    running = asyncio.create_task(worker.run())
    try:
        page = await worker.read(lambda store: page_of(store, Search(), grants[-2]["token"]), flush=False)
    finally:
        running.cancel()
        await worker.close(saving=False)
    assert page["grants"][-1] == grants[-1]


@pytest.mark.usefixtures("one_span_a_write")
@pytest.mark.parametrize("store", [{"max_age_ms": 1 << 50}], indirect=True)
@pytest.mark.parametrize("loss", ["damaged", "deleted", "deleted after a rollback"])
def test_old_file_that_is_lost_halfway_leaves_a_lasting_gap(old_version, store, tmp_path, loss):
    whole, path = old_version(tmp_path, end=SECONDS - 1)[0]["export"], tmp_path / FOLDER / OLD_FILE
    store.write([], END_MS)
    store.close()
    if loss == "damaged":
        path.write_bytes(path.read_bytes()[:8_192].ljust(path.stat().st_size, b"x"))
    else:
        path.unlink()
    if loss == "deleted after a rollback":
        old_version(tmp_path, first=SECONDS - 1)
    for _ in range(2):
        convert(store)
        export = exported(store)
        assert 0 < len(export["grants"]) < len(whole["grants"])
        assert_names_what_it_lacks(export, whole)
    assert path.with_name(DAMAGED_FILE).exists() == (loss == "damaged")


def test_old_file_is_deleted_once_it_is_converted(old_version, tmp_path):
    expected = old_version(tmp_path)
    assert converted(tmp_path) == expected
    assert [each.name for each in (tmp_path / FOLDER).iterdir()] == [FILE]


@pytest.mark.usefixtures("one_span_a_write")
def test_conversion_frees_a_disk_that_is_too_full_for_recording(old_version, store, tmp_path, monkeypatch):
    whole = old_version(tmp_path)[0]["export"]
    set_free(monkeypatch, migration.FREE_BYTES)
    for _ in range(SPANS + 1):
        store.write([], END_MS)
    assert (exported(store)["grants"], "MiB free" in store.fault) == (whole["grants"], True)
    store.write([], END_MS + HistorySettings().max_age_ms)
    assert (exported(store)["grants"], (tmp_path / FOLDER / OLD_FILE).exists()) == ([], False)


def change_oldest_row(folder, change):
    with closing(sqlite3.connect(folder / FOLDER / OLD_FILE)) as db, db:
        db.execute(f"UPDATE grants SET {change} WHERE token = (SELECT min(token) FROM grants)")


@pytest.mark.parametrize("change", ["note = CAST(x'ff' AS TEXT)", "granted_ms = NULL", "outcome = 9"])
def test_changed_value_in_the_old_file_does_not_stall_the_conversion(old_version, store, tmp_path, change):
    whole = old_version(tmp_path)[0]["export"]
    change_oldest_row(tmp_path, change)
    for _ in range(2):
        convert(store)
    if change.startswith("note"):
        assert exported(store)["grants"][1:] == whole["grants"][1:]
    else:
        assert_names_what_it_lacks(exported(store), whole)
        assert [loss.event for loss in store.losses] == ["history damaged"]


def test_age_limit_holds_while_the_old_file_cannot_be_read(old_version, store, tmp_path):
    old_version(tmp_path)
    change_oldest_row(tmp_path, "note = x'ff'")  # SQLite 3.45 and later read some other blobs as JSON.
    for _ in range(SPANS + 1):
        store.write([], END_MS)
    assert (OLD_FILE in store.fault, bool(exported(store)["grants"])) == (True, True)
    store.write([], END_MS + HistorySettings().max_age_ms)
    assert (exported(store)["grants"], (tmp_path / FOLDER / OLD_FILE).exists()) == ([], False)


@pytest.mark.usefixtures("one_span_a_write")
def test_erasing_deletes_both_files(old_version, store, tmp_path):
    old_version(tmp_path)
    store.write([], END_MS)
    store.erase()
    assert list((tmp_path / FOLDER).iterdir()) == []


@pytest.mark.exhaustive
def test_full_file_converts_whole_within_the_size_limit(previous, store, tmp_path):
    run_in(previous, sale, str(tmp_path))
    with closing(sqlite3.connect(tmp_path / FOLDER / OLD_FILE)) as db:
        query = "SELECT token, key, name, note, granted_ms, CASE WHEN outcome THEN last_ms END FROM grants"
        expected = [hash(row) for row in db.execute(query)]
    store.converting = True
    while store.converting:
        store.write([], END_MS)
        assert (
            sum(each.stat().st_size for each in store.path.parent.iterdir())
            < HistorySettings().max_bytes + 16 * MIB
        )
    found, page = [], {"next": "0"}
    while page["next"]:
        page = page_of(store, Search(), page["next"])
        fields = ("key", "name", "note", "granted_ms", "ended_ms")
        found += (hash((int(each["token"]), *map(each.get, fields))) for each in page["grants"])
    assert (len(found) > 1_500_000, found == expected, page["gaps"], store.fault) == (True, True, [], None)
