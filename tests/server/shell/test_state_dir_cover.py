"""A directory keeps its cover through crashes and torn writes, and loses it if it may be stale."""

import json
import os
import shutil
import stat

import pytest
from msgspec import UNSET

from tests.server.overwrite import overwrite
from tests.support.file_times import wait_for_a_new_file_time
from ticketing.common.durable import write_atomically
from ticketing.server.node.state_files import (
    LEASES,
    LEASES_COPY,
    RECORD,
    Cover,
    Epoch,
    LeaseBound,
    StoredCover,
)
from ticketing.server.shell import seal, state_dir
from ticketing.server.shell.state_dir import LeaseFile

OLD, NEW = (StoredCover(7, Cover((1, 2, serial), {"a": 7}, 10 * serial, 99)) for serial in (1, 2))


def write(folder, cover, *, final=False):
    LeaseFile(folder).write(LeaseBound(Epoch("d", (1,), 1), 1, 0, cover=cover), 0, final=final)
    wait_for_a_new_file_time(folder)


def record(folder, **fields):
    write_atomically(folder / RECORD, json.dumps({"domain": "d", "incarnation": "1"} | fields).encode())


@pytest.fixture(params=["birth times", "none"])
def folder(request, tmp_path, monkeypatch):
    if request.param == "none":
        monkeypatch.setattr(seal, "_statx", None)
    monkeypatch.setattr(state_dir, "host_identity", lambda: "host")
    monkeypatch.setattr(state_dir, "hardware_identity", str)
    folder = tmp_path / "state"
    folder.mkdir()
    record(folder)
    write(folder, OLD)
    return folder


@pytest.mark.parametrize("name", [LEASES, LEASES_COPY])
def test_cover_survives_a_file_that_is_torn_at_any_byte(folder, name):
    before = (folder / name).read_bytes()
    write(folder, NEW)
    after = (folder / name).read_bytes()
    for end in range(len(after.rstrip()) + 1):
        for rest in (before[end:], bytes(len(after) - end)):
            if after[:end] + rest != before:
                overwrite(folder / name, after[:end] + rest)
                assert LeaseFile(folder).cover() == NEW


@pytest.mark.parametrize(
    ("trouble", "expected"),
    [
        ("", [LEASES_COPY, "directory", "copied", LEASES]),
        ("first write", [LEASES_COPY, "directory", "copied", LEASES, "directory"]),
        ("no copy", [LEASES, "directory"]),
    ],
)
def test_seal_and_new_names_are_synced_with_at_most_two_fsyncs_for_each_file(
    folder, monkeypatch, trouble, expected
):
    steps = []

    def fsync(descriptor):
        status = os.fstat(descriptor)
        names = (path.name for path in folder.iterdir() if path.stat().st_ino == status.st_ino)
        steps.append("directory" if stat.S_ISDIR(status.st_mode) else next(names))

    if trouble == "first write":
        (folder / LEASES).unlink()
    elif trouble == "no copy":
        (folder / LEASES_COPY).unlink()
        (folder / LEASES_COPY).mkdir()
    monkeypatch.setattr(os, "fsync", fsync)
    bound = LeaseBound(Epoch("d", (1,), 1), 1, 0, cover=NEW)
    LeaseFile(folder).write(bound, 0, final=False, on_copied=lambda: steps.append("copied"))
    assert steps == expected


@pytest.mark.parametrize("name", [LEASES, LEASES_COPY])
def test_restored_file_is_void(folder, name):
    before = (folder / name).read_bytes()
    write(folder, NEW)
    (folder / LEASES).write_bytes(b"torn")
    (folder / name).write_bytes(before)
    assert LeaseFile(folder).cover() is None


def test_copying_the_directory_or_deleting_leases_json_voids_the_cover(folder):
    assert LeaseFile(shutil.copytree(folder, folder.with_name("copy"))).cover() is None
    (folder / LEASES).unlink()
    assert LeaseFile(folder).cover() is None


@pytest.mark.parametrize(
    ("fields", "kept"), [({"directory": "7"}, OLD), ({"directory": "8"}, None), ({}, None)]
)
def test_newer_record_must_name_the_directory(folder, fields, kept):
    record(folder, domain="next", **fields)
    assert LeaseFile(folder).cover() == kept


@pytest.mark.parametrize("clean", [True, False])
def test_volume_counts_on_another_host_only_after_a_clean_stop(folder, monkeypatch, clean):
    write(folder, NEW, final=clean)
    monkeypatch.setattr(state_dir, "boot_identity", lambda: "another boot")
    monkeypatch.setattr(state_dir, "host_identity", lambda: "another host")
    assert LeaseFile(folder).cover() == (NEW if clean else None)


def test_cover_on_a_network_file_system_is_void(folder, monkeypatch):
    monkeypatch.setattr(state_dir, "shared_file_system", lambda _folder: "nfs4")
    assert LeaseFile(folder).cover() is None


def test_any_record_after_a_clean_stop_voids_the_cover(folder):
    write(folder, NEW, final=True)
    record(folder, domain="next", directory="7")
    assert LeaseFile(folder).cover() is None


def test_write_without_a_cover_voids_the_one_in_the_copy(folder):
    write(folder, UNSET)
    assert LeaseFile(folder).cover() is None
