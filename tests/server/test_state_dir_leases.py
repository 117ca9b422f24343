"""`leases.json` is trusted only when it cannot be stale."""

import os
import shutil
import sys

import pytest

from tests.server.file_times import wait_for_a_new_file_time
from ticketing.node.state_files import LEASES, RECORD, Epoch, LeaseBound
from ticketing.server import state_dir
from ticketing.server.boot import boot_identity
from ticketing.server.state_dir import LeaseFile

BOUND = LeaseBound(Epoch("0123456789abcdef", (1,), 1), 1, 998_000)


@pytest.fixture
def folder(tmp_path, monkeypatch):
    monkeypatch.setattr(state_dir, "boot_identity", lambda: "boot")
    path = tmp_path / "state"
    path.mkdir()
    (path / RECORD).write_text('{"incarnation": "1"}')
    LeaseFile(path).write(BOUND, 1_000, final=True)
    assert LeaseFile(path).read(1_000) == BOUND
    return path


def test_downtime_counts_on_the_same_boot(folder):
    assert LeaseFile(folder).read(9_000).remaining_ns == 990_000
    assert LeaseFile(folder).read(9_000_000).remaining_ns == 0


@pytest.mark.parametrize(("before", "after", "now_ns"), [("a", "b", 10**12), ("", "", 10**12), ("a", "a", 5)])
@pytest.mark.parametrize("final", [True, False])
def test_another_clock_counts_no_downtime(folder, monkeypatch, before, after, now_ns, final):
    monkeypatch.setattr(state_dir, "boot_identity", lambda: before)
    LeaseFile(folder).write(BOUND, 1_000, final=final)
    monkeypatch.setattr(state_dir, "boot_identity", lambda: after)
    assert LeaseFile(folder).read(now_ns) == LeaseBound(BOUND.epoch, 1, 1_000_000)


def test_running_bound_counts_no_downtime_on_the_same_boot(folder):
    LeaseFile(folder).write(BOUND, 1_000, final=False)
    assert LeaseFile(folder).read(9_000_000).remaining_ns == 1_000_000


def test_running_bound_of_6077f92_counts_only_on_the_same_boot(folder, monkeypatch):
    monkeypatch.setattr(state_dir, "_FROM_EXIT", "")
    LeaseFile(folder).write(LeaseBound(BOUND.epoch, 1, 998_000, next_token=77), 1_000, final=False)
    monkeypatch.undo()
    assert (LeaseFile(folder).read(9_000), LeaseFile(folder).reported_token()) == (None, 77)
    monkeypatch.setattr(state_dir, "boot_identity", lambda: "boot")
    assert LeaseFile(folder).read(9_000).remaining_ns == 990_000


def test_directory_that_was_set_aside_is_not_trusted(folder):
    wait_for_a_new_file_time(folder)
    folder.rename(folder.parent / "aside").rename(folder)
    assert LeaseFile(folder).read(1_000) is None


def test_bound_without_a_record_is_not_trusted(folder):
    (folder / RECORD).unlink()
    LeaseFile(folder).write(BOUND, 1_000, final=False)
    assert LeaseFile(folder).read(1_000) is None


def test_bound_is_stale_after_an_older_version_has_joined_a_domain(folder):
    state_dir.write_atomically(folder / RECORD, b'{"incarnation": "3"}')
    assert LeaseFile(folder).read(1_000) is None


@pytest.mark.parametrize("copy", [shutil.copy, shutil.copy2])
def test_copied_directory_is_not_trusted(folder, copy):
    assert LeaseFile(shutil.copytree(folder, folder.parent / "copy", copy_function=copy)).read(1_000) is None


def test_bound_restored_with_its_timestamp_is_not_trusted(folder):
    os.utime(folder / LEASES, (5, 5))
    assert LeaseFile(folder).read(1_000) is None


def test_damaged_file_never_gives_another_bound(folder):
    whole = (folder / LEASES).read_bytes()
    for at in range(len(whole)):
        for damaged in (whole[:at], *(whole[:at] + byte + whole[at + 1 :] for byte in (b"1", b"\xff"))):
            (folder / LEASES).write_bytes(damaged)
            assert LeaseFile(folder).read(1_000) == (BOUND if damaged == whole else None)


def test_boot_identity_includes_time_namespace_offsets(tmp_path):
    assert bool(boot_identity()) == (sys.platform == "linux")
    assert boot_identity(tmp_path) == ""
    (tmp_path / "sys/kernel/random").mkdir(parents=True)
    (tmp_path / "sys/kernel/random/boot_id").write_text("abc\n")
    assert boot_identity(tmp_path) == "abc"
    (tmp_path / "self").mkdir()
    (tmp_path / "self/timens_offsets").write_text("monotonic   900   0\n")
    assert boot_identity(tmp_path) == "abc monotonic 900 0"
