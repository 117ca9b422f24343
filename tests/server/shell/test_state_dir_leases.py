"""`leases.json` is trusted only when it cannot be stale."""

import itertools
import json
import os
import shutil
import sys
import tempfile
import time
import zlib

import msgspec
import pytest

from tests.server.overwrite import overwrite
from tests.support.file_times import wait_for_a_new_file_time
from ticketing.common import macos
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
from ticketing.server.shell.boot import boot_identity
from ticketing.server.shell.host import HOST_ID
from ticketing.server.shell.state_dir import LeaseFile

BOUND = LeaseBound(Epoch("0123456789abcdef", (1,), 1), 1, 998_000)


@pytest.fixture
def folder(tmp_path, monkeypatch):
    monkeypatch.setattr(state_dir, "boot_identity", lambda: "boot")
    monkeypatch.setenv(HOST_ID, "host-a")
    path = tmp_path / "node" / "state"
    path.mkdir(parents=True)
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
    monkeypatch.setattr(state_dir, "_FROM_EXIT", " from exit")
    monkeypatch.setattr(state_dir, "boot_identity", lambda: "next boot")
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
    write_atomically(folder / RECORD, b'{"incarnation": "3"}')
    assert LeaseFile(folder).read(1_000) is None


@pytest.mark.parametrize("births", [True, False])
@pytest.mark.parametrize(
    ("domain", "incarnation", "valid"),
    [(BOUND.epoch.domain_id, 2, True), (BOUND.epoch.domain_id, 1, False), ("another", 2, False)],
)
def test_only_the_record_of_its_writers_rejoin_keeps_a_bound(
    folder, monkeypatch, births, domain, incarnation, valid
):
    if not births:
        monkeypatch.setattr(seal, "_statx", None)
    LeaseFile(folder).write(msgspec.structs.replace(BOUND, lineage=(1, 2)), 1_000, final=False)
    announced = (folder / LEASES).read_bytes()
    write_atomically(
        folder / RECORD, json.dumps({"domain": domain, "incarnation": str(incarnation)}).encode()
    )
    assert (LeaseFile(folder).read(1_000) is not None) == valid
    wait_for_a_new_file_time(folder)
    assert (
        LeaseFile(shutil.copytree(folder, folder.parent / "copy", copy_function=shutil.copy)).read(1_000)
        is None
    )
    LeaseFile(folder).write(BOUND, 1_000, final=False)
    (folder / LEASES).write_bytes(announced)
    assert LeaseFile(folder).read(1_000) is None


@pytest.mark.parametrize("copy", [shutil.copy, shutil.copy2])
def test_copied_directory_is_not_trusted(folder, copy):
    assert LeaseFile(shutil.copytree(folder, folder.parent / "copy", copy_function=copy)).read(1_000) is None


@pytest.mark.parametrize("names", [[LEASES], [LEASES, RECORD, seal.SEAL]])
def test_older_files_restored_in_place_with_their_timestamps_are_not_trusted(folder, tmp_path, names):
    backup = shutil.copytree(folder, tmp_path / "backup")
    wait_for_a_new_file_time(folder)
    LeaseFile(folder).write(LeaseBound(BOUND.epoch, 1, 10**11), 1_000, final=True)
    for name in names:
        shutil.copy2(backup / name, folder / name)
    assert LeaseFile(folder).read(1_000) is None


@pytest.mark.parametrize("births", [True, False])
@pytest.mark.parametrize("final", [True, False])
def test_an_older_file_copied_back_with_plain_cp_is_not_trusted(folder, monkeypatch, final, births):
    if not births:
        monkeypatch.setattr(seal, "_statx", None)
    LeaseFile(folder).write(BOUND, 1_000, final=final)
    older = (folder / LEASES).read_bytes()
    wait_for_a_new_file_time(folder)
    LeaseFile(folder).write(LeaseBound(BOUND.epoch, 1, 10**11), 1_000, final=False)
    (folder / LEASES).write_bytes(older)
    assert LeaseFile(folder).read(1_000) is None


@pytest.mark.parametrize("final", [True, False])
def test_a_crash_between_a_new_seal_and_its_write_keeps_the_bound(folder, final):
    LeaseFile(folder).write(BOUND, 1_000, final=final)
    wait_for_a_new_file_time(folder)
    if not seal.renew(folder):
        pytest.skip("this file system keeps no birth times")
    assert LeaseFile(folder).read(1_000) == (BOUND if final else BOUND.on_another_clock())
    assert LeaseFile(folder).clean_stop() is None


def chown(path):
    os.chown(path, os.getuid(), os.getgid())


def chmod(path):
    path.chmod(path.stat().st_mode | 0o060)


def relabel(path):
    """SELinux keeps its label in an extended attribute."""
    os.setxattr(path, "user.label", b"container_file_t")


def change_metadata(folder, change):
    wait_for_a_new_file_time(folder)
    for path in (folder.parent, folder, *folder.iterdir()):
        change(path)


@pytest.mark.parametrize("change", [chown, chmod, relabel])
def test_a_change_of_owner_mode_or_label_keeps_the_bound(folder, change):
    if not stored(folder)["sealed"]:
        pytest.skip("this file system keeps no birth times")
    change_metadata(folder, change)
    assert LeaseFile(folder).examine(1_000) == (BOUND, "")


def edit_config(folder):
    write_atomically(folder.parent / "node.toml", b"edited")


def chmod_folder_alone(folder):
    """Within one tick of a change to the parent, this would look like a rename."""
    time.sleep(0.025)
    chmod(folder)
    time.sleep(0.025)


HARMLESS = {
    "edit": edit_config,
    "editor's swap file": lambda folder: tempfile.NamedTemporaryFile(dir=folder.parent).close(),
    "backup": lambda folder: shutil.copytree(folder, folder.parent / "backup"),
    "stray file": lambda folder: (folder / "notes").touch(),
    "chown -R": lambda folder: change_metadata(folder, chown),
    "relabel": lambda folder: change_metadata(folder, relabel),
    "chmod": chmod_folder_alone,
}


@pytest.fixture
def sealed(folder):
    if not stored(folder)["sealed"]:
        pytest.skip("this file system keeps no birth times")
    return folder


@pytest.mark.parametrize("names", list(itertools.permutations(HARMLESS, 2)), ids=", ".join)
def test_any_two_harmless_operations_keep_the_clean_stop(sealed, names):
    stop = LeaseFile(sealed).clean_stop()
    for name in names:
        wait_for_a_new_file_time(sealed)
        HARMLESS[name](sealed)
    assert LeaseFile(sealed).clean_stop() == stop
    assert LeaseFile(sealed).examine(1_000) == (BOUND, "")


@pytest.mark.parametrize("name", HARMLESS)
def test_no_harmless_operation_hides_that_another_directory_was_used(sealed, name):
    aside = sealed.rename(sealed.parent / "aside")
    shutil.copytree(aside, sealed)
    LeaseFile(sealed).write(BOUND, 1_000, final=False)
    shutil.rmtree(sealed)
    aside.rename(sealed)
    HARMLESS[name](sealed)
    assert LeaseFile(sealed).read(1_000) is None


def test_without_a_claim_an_edit_and_a_chown_could_be_a_swap(sealed):
    wait_for_a_new_file_time(sealed)
    (sealed.parent / ".state.claim").unlink()
    change_metadata(sealed, chown)
    assert LeaseFile(sealed).read(1_000) is None


def write_and_lose_the_seal(folder, bound, *, final=False):
    """Imitate a power cut that keeps the file's new content, but not the directory's new entry."""
    renew = seal.renew
    wait_for_a_new_file_time(folder)
    with pytest.MonkeyPatch.context() as patch:

        def renew_under_another_name(path):
            patch.setattr(seal, "SEAL", "unsynced")
            return renew(path)

        patch.setattr(seal, "renew", renew_under_another_name)
        LeaseFile(folder).write(bound, 1_000, final=final)
    (folder / "unsynced").unlink()
    wait_for_a_new_file_time(folder)


@pytest.mark.parametrize("births", [True, False])
@pytest.mark.parametrize("final", [True, False])
def test_power_cuts_between_a_write_and_the_sync_of_its_seal_keep_the_bound(
    folder, monkeypatch, final, births
):
    if not births:
        monkeypatch.setattr(seal, "_statx", None)
    for remaining_ns in (10**10, 10**11):
        bound = LeaseBound(BOUND.epoch, 1, remaining_ns)
        write_and_lose_the_seal(folder, bound, final=final)
        monkeypatch.setattr(state_dir, "boot_identity", lambda boot=str(remaining_ns): boot)
        assert LeaseFile(folder).examine(1_000) == (bound.on_another_clock(), "")
        assert LeaseFile(folder).clean_stop() is None


@pytest.mark.parametrize("name", HARMLESS)
def test_a_bound_whose_seal_was_lost_survives_a_harmless_operation(sealed, name):
    write_and_lose_the_seal(sealed, BOUND)
    HARMLESS[name](sealed)
    assert LeaseFile(sealed).read(1_000) == BOUND.on_another_clock()


def test_a_cover_without_its_copy_survives_a_lost_seal(folder):
    cover = StoredCover(7, Cover((1, 2, 3), {"a": 7}, 10, 99))
    write_and_lose_the_seal(folder, msgspec.structs.replace(BOUND, cover=cover))
    (folder / LEASES_COPY).unlink()
    assert LeaseFile(folder).cover() == cover


def test_a_power_cut_that_keeps_the_old_size_keeps_a_longer_bound(folder):
    size = (folder / LEASES).stat().st_size
    longer = msgspec.structs.replace(BOUND, lineage=(2**62, 2**63))
    LeaseFile(folder).write(longer, 1_000, final=True)
    os.truncate(folder / LEASES, size)
    assert LeaseFile(folder).read(1_000) == longer


def restore_after_a_later_write(folder):
    older = (folder / LEASES).read_bytes()
    LeaseFile(folder).write(LeaseBound(BOUND.epoch, 1, 10**11), 1_000, final=False)
    (folder / LEASES).write_bytes(older)


DOUBTFUL = {
    "restored file": restore_after_a_later_write,
    "copy": lambda folder: shutil.copytree(folder.rename(folder.with_name("aside")), folder),
    "set aside": lambda folder: folder.rename(folder.with_name("aside")).rename(folder),
    "deleted seal": lambda folder: (folder / seal.SEAL).unlink(),
    "older version": lambda folder: write_atomically(folder / RECORD, b'{"domain": "d", "incarnation": "3"}'),
}


@pytest.mark.parametrize("births", [True, False])
@pytest.mark.parametrize("name", DOUBTFUL)
def test_a_lost_seal_hides_no_doubt(folder, monkeypatch, name, births):
    if not births:
        monkeypatch.setattr(seal, "_statx", None)
    write_and_lose_the_seal(folder, BOUND)
    DOUBTFUL[name](folder)
    assert LeaseFile(folder).read(1_000) is None


def test_without_birth_times_only_a_running_node_survives_a_change_of_owner(folder, monkeypatch):
    monkeypatch.setattr(seal, "_statx", None)
    change_metadata(folder, chown)
    assert LeaseFile(folder).read(1_000) is None
    LeaseFile(folder).write(BOUND, 1_000, final=True)
    assert LeaseFile(folder).read(1_000) == BOUND


def stored(folder):
    return json.loads((folder / LEASES).read_text())["content"]


def reboot(monkeypatch, host):
    monkeypatch.setattr(state_dir, "boot_identity", lambda: "next boot")
    monkeypatch.setattr(state_dir, "host_identity", lambda: host)


@pytest.mark.parametrize(
    ("writer", "reader", "same"),
    [
        (("home", "mac"), ("office", "mac"), True),
        (("", "mac"), ("", "mac"), True),
        (("home", "mac"), ("home", "another mac"), False),
        # Version 1.4 stores no hardware id, and macOS may fail to give one.
        (("home", ""), ("home", "mac"), True),
        (("home", "mac"), ("home", ""), True),
        (("home", ""), ("office", "mac"), False),
        (("home", "mac"), ("office", ""), False),
    ],
)
def test_a_mac_is_known_by_its_hardware_or_else_by_its_name(folder, monkeypatch, writer, reader, same):
    monkeypatch.setattr(state_dir, "host_identity", lambda: writer[0])
    monkeypatch.setattr(state_dir, "hardware_identity", lambda: writer[1])
    LeaseFile(folder).write(BOUND, 1_000, final=False)
    assert (stored(folder)["host"], "hardware" in stored(folder)) == (writer[0], bool(writer[1]))
    reboot(monkeypatch, reader[0])
    monkeypatch.setattr(state_dir, "hardware_identity", lambda: reader[1])
    leases = LeaseFile(folder)
    assert (not leases.examine(1_000)[1], not leases.may_run_elsewhere()) == (same, same)
    assert not leases.recovery_obstacle


@pytest.mark.parametrize("final", [True, False])
@pytest.mark.parametrize(
    ("writer", "reader", "reason"),
    [
        ("a", "a", ""),
        ("a", "b", "another host"),
        ("", "b", "did not identify"),
        ("a", "", HOST_ID),
        ("", "", HOST_ID),
    ],
)
def test_only_the_same_host_or_a_clean_stop_proves_that_the_writer_has_exited(
    folder, monkeypatch, writer, reader, reason, final
):
    monkeypatch.setattr(state_dir, "host_identity", lambda: writer)
    LeaseFile(folder).write(BOUND, 1_000, final=final)
    assert LeaseFile(folder).examine(1_000)[1] == "", "the same boot is the same host"
    reboot(monkeypatch, reader)
    bound, doubt = LeaseFile(folder).examine(1_000)
    assert reason in doubt if reason and not final else not doubt
    assert (bound is not None) == (final or not reason)
    assert LeaseFile(folder).may_run_elsewhere() == (not final and writer not in ("", reader))


def test_a_network_file_system_proves_nothing_and_says_so_beforehand(folder, monkeypatch):
    monkeypatch.setattr(state_dir, "shared_file_system", lambda _folder: "nfs4")
    obstacle = LeaseFile(folder).recovery_obstacle
    assert "network file system (nfs4)" in obstacle
    assert LeaseFile(folder).examine(1_000) == (BOUND, obstacle)
    reboot(monkeypatch, "b")
    assert LeaseFile(folder).examine(1_000) == (None, obstacle)


def test_a_deleted_record_is_reported_beforehand(folder):
    (folder / RECORD).unlink()
    leases = LeaseFile(folder)
    leases.write(BOUND, 1_000, final=False)
    assert RECORD in leases.recovery_obstacle


def test_a_file_without_host_and_seal_counts_until_the_next_reboot(folder, monkeypatch):
    """Version 0.2.0 wrote neither."""
    LeaseFile(folder).write(BOUND, 1_000, final=False)
    content = msgspec.json.encode(
        {
            key: value
            for key, value in stored(folder).items()
            if key not in ("host", "sealed", "seal_changed_ns", "replaced_seal")
        }
    )
    (folder / seal.SEAL).unlink()
    (folder / LEASES).write_bytes(b'{"crc32":%d,"content":%s}' % (zlib.crc32(content), content))
    assert LeaseFile(folder).examine(1_000) == (BOUND.on_another_clock(), "")
    reboot(monkeypatch, "a")
    assert LeaseFile(folder).read(1_000) is None


def test_damaged_file_never_gives_another_bound(folder):
    whole = (folder / LEASES).read_bytes().rstrip()
    for at in range(len(whole)):
        for damaged in (whole[:at], *(whole[:at] + byte + whole[at + 1 :] for byte in (b"1", b"\xff"))):
            overwrite(folder / LEASES, damaged)
            assert LeaseFile(folder).read(1_000) == (BOUND if damaged == whole else None)


def test_boot_identity_includes_time_namespace_offsets(tmp_path, monkeypatch):
    assert bool(boot_identity()) == (sys.platform in ("linux", "darwin"))
    monkeypatch.setattr(macos, "boot_session", str)
    assert boot_identity(tmp_path) == ""
    (tmp_path / "sys/kernel/random").mkdir(parents=True)
    (tmp_path / "sys/kernel/random/boot_id").write_text("abc\n")
    assert boot_identity(tmp_path) == "abc"
    (tmp_path / "self").mkdir()
    (tmp_path / "self/timens_offsets").write_text("monotonic   900   0\n")
    assert boot_identity(tmp_path) == "abc monotonic 900 0"


def test_a_running_bound_is_no_clean_stop(folder):
    LeaseFile(folder).write(BOUND, 1_000, final=False)
    assert LeaseFile(folder).clean_stop() is None


def test_a_missing_file_shows_neither_a_clean_stop_nor_another_host(folder):
    (folder / LEASES).unlink()
    assert (LeaseFile(folder).clean_stop(), LeaseFile(folder).may_run_elsewhere()) == (None, False)


@pytest.mark.parametrize("births", [True, False])
def test_a_record_that_was_replaced_by_its_copy_is_not_trusted(folder, monkeypatch, births):
    if not births:
        monkeypatch.setattr(seal, "_statx", None)
    LeaseFile(folder).write(BOUND, 1_000, final=True)
    write_atomically(folder / RECORD, (folder / RECORD).read_bytes())
    assert LeaseFile(folder).read(1_000) is None


def test_a_mac_without_a_name_may_still_run_elsewhere(folder, monkeypatch):
    monkeypatch.setattr(state_dir, "host_identity", str)
    monkeypatch.setattr(state_dir, "hardware_identity", lambda: "mac")
    LeaseFile(folder).write(BOUND, 1_000, final=False)
    reboot(monkeypatch, "")
    monkeypatch.setattr(state_dir, "hardware_identity", lambda: "another mac")
    assert LeaseFile(folder).may_run_elsewhere()


@pytest.mark.parametrize("mounted", [True, False])
def test_the_claim_of_another_directory_does_not_count_against_a_mount_point(sealed, monkeypatch, mounted):
    (sealed.parent / ".state.claim").write_text("another directory")
    monkeypatch.setattr(type(sealed), "is_mount", lambda _path: mounted)
    assert LeaseFile(sealed).read(1_000) == (BOUND if mounted else None)


@pytest.mark.parametrize("name", ["edit", "chown -R"])
def test_a_claim_that_cannot_be_written_still_allows_one_harmless_operation(sealed, monkeypatch, name):
    (sealed.parent / ".state.claim").write_text("another directory")
    monkeypatch.setattr(seal, "write_atomically", lambda *_: None)
    LeaseFile(sealed).write(BOUND, 1_000, final=True)
    wait_for_a_new_file_time(sealed)
    HARMLESS[name](sealed)
    assert LeaseFile(sealed).read(1_000) == BOUND


def test_a_file_that_names_no_seal_is_trusted_beside_one(sealed, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(seal, "_statx", None)
        LeaseFile(sealed).write(BOUND, 1_000, final=True)
    assert LeaseFile(sealed).read(1_000) == BOUND


def test_a_directory_whose_seal_was_deleted_is_not_trusted(sealed):
    (sealed / seal.SEAL).unlink()
    assert LeaseFile(sealed).read(1_000) is None
