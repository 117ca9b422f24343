"""`state/saved` is used at most once, whatever an operator's backup tools do to the directory."""

import os
import shutil
import subprocess

import pytest

from tests.server.node.bootstrap.steps import acquire
from tests.server.node.fake_shell import formed
from tests.support.file_times import wait_for_a_new_file_time
from tests.support.needs import missing
from ticketing.common.durable import write_atomically
from ticketing.common.units import SECOND
from ticketing.server.node.snapshots.saved_state import CannotResumeError
from ticketing.server.node.state_files import LEASES, RECORD, SAVED, Epoch, LeaseBound
from ticketing.server.shell import seal, state_dir
from ticketing.server.shell.saved_file import SavedFile, saved_until_ms
from ticketing.server.shell.state_dir import LeaseFile

BOUND = LeaseBound(Epoch("0123456789abcdef", (1,), 1), 1, 998_000, exact_index=3)


@pytest.fixture(scope="module")
def machine():
    cluster = formed(1, resume_ns=900 * SECOND)
    acquire(cluster, 200)
    (machine,) = cluster.machines
    machine.call(machine.up.begin_stop)
    cluster.world.until(lambda: machine.saved)
    return machine


class Directory:
    """The steps that a node's processes take on one real directory."""

    def __init__(self, folder, machine):
        self.folder, self.machine, self.now_ns = folder, machine, 0

    @property
    def file(self):
        return SavedFile(self.folder, LeaseFile(self.folder))

    def stop(self):
        self.now_ns += 1
        LeaseFile(self.folder).write(BOUND, self.now_ns, final=True)
        self.file.write(self.machine.saved, 5_000)
        wait_for_a_new_file_time(self.folder)

    def load(self):
        return self.file.load(self.machine.settings, self.machine)

    def resume(self):
        assert self.load() is not None
        self.file.void(self.now_ns, resuming=True)
        wait_for_a_new_file_time(self.folder)

    def run(self, script):
        subprocess.run(["sh", "-ec", script], cwd=self.folder.parent, check=True)


@pytest.fixture(params=["birth times", "none"])
def directory(request, tmp_path, machine, monkeypatch):
    if request.param == "none":
        monkeypatch.setattr(seal, "_statx", None)
    monkeypatch.setattr(state_dir, "boot_identity", lambda: "boot")
    monkeypatch.setattr(state_dir, "host_identity", lambda: "host")
    monkeypatch.setattr(state_dir, "hardware_identity", str)
    folder = tmp_path / "node" / "state"
    folder.mkdir(parents=True)
    (folder / RECORD).write_text('{"incarnation": "1"}')
    directory = Directory(folder, machine)
    directory.stop()
    return directory


def test_loading_leaves_the_file_and_resuming_uses_it_up(directory):
    assert saved_until_ms(directory.folder) == 5_000
    table = directory.load().state.table  # A table empties `held` when it is freed.
    assert b"seat" in table.held
    directory.resume()
    assert (directory.load(), saved_until_ms(directory.folder)) == (None, None)
    assert LeaseFile(directory.folder).read(10**15).remaining_ns >= BOUND.remaining_ns


BACKUPS = {
    "cp": ("cp -r state ../copy", "cp ../copy/* state"),
    "cp -a": ("cp -a state ../copy", "cp -a ../copy/. state"),
    "only the two files": ("cp -r state ../copy", "cp ../copy/saved ../copy/leases.json state"),
    "only the saved state": ("cp -r state ../copy", "cp ../copy/saved state"),
    "emptied first": ("cp -a state ../copy", "rm state/*; cp -a ../copy/* state"),
    "renamed into place": ("cp -a state copy", "rm -r state; mv copy state"),
    "hard links": ("mkdir ../copy; ln state/* ../copy", "rm state/*; ln ../copy/* state"),
    "tar": ("tar -cf ../copy state", "tar -xf ../copy"),
    "tar in place": ("tar -cf ../copy state", "tar --overwrite -xf ../copy"),
    # Without -c, rsync skips a file of the same size that changed within the same second.
    "rsync": ("rsync -a state/ ../copy", "rsync -ac --delete ../copy/ state"),
    "rsync in place": ("rsync -a state/ ../copy", "rsync -rc --inplace ../copy/ state"),
}


@pytest.mark.parametrize("stops_again", [False, True])
@pytest.mark.parametrize("tool", BACKUPS)
def test_a_backup_of_a_state_that_was_used_is_refused(directory, tool, stops_again):
    if tool.startswith("rsync") and not shutil.which("rsync"):
        missing("rsync is not installed")
    if tool == "hard links" and not seal.renew(directory.folder):
        pytest.skip("a new link changes the files, so they are doubtful at once without birth times")
    (directory.folder / SAVED).unlink()
    directory.stop()
    back_up, restore = BACKUPS[tool]
    directory.run(back_up)
    used = (directory.folder / SAVED).read_bytes()
    directory.resume()
    if stops_again:
        directory.stop()
    directory.run(restore)
    assert (directory.folder / SAVED).read_bytes() == used, "the tool restored nothing"
    with pytest.raises(CannotResumeError, match="used before"):
        directory.load()


def test_a_power_cut_before_the_file_is_deleted_leaves_it_void(directory, monkeypatch):
    monkeypatch.setattr(state_dir, "remove", lambda _folder, _name: None)
    directory.resume()
    with pytest.raises(CannotResumeError, match="used before"):
        directory.load()


def test_an_older_version_that_ran_in_between_voids_the_file(directory):
    write_atomically(directory.folder / RECORD, b'{"incarnation": "3"}')
    with pytest.raises(CannotResumeError, match="another process"):
        directory.load()


def test_discarding_does_not_hide_that_the_directory_was_moved(directory):
    directory.run("mv state aside; mv aside state")
    with pytest.raises(CannotResumeError, match="moved"):
        directory.load()
    directory.file.void(1, resuming=False)
    assert LeaseFile(directory.folder).read(1) is None


def test_discarding_an_original_state_keeps_its_lease_bound(directory):
    directory.file.void(1, resuming=False)
    assert (directory.load(), LeaseFile(directory.folder).read(1)) == (None, BOUND)


@pytest.mark.parametrize("shared", ["", "nfs4"])
def test_a_volume_resumes_on_another_host_unless_hosts_can_share_it(directory, monkeypatch, shared):
    monkeypatch.setattr(state_dir, "shared_file_system", lambda _folder: shared)
    monkeypatch.setattr(state_dir, "boot_identity", lambda: "next boot")
    assert directory.load() is not None
    monkeypatch.setattr(state_dir, "host_identity", lambda: "another")
    if shared:
        with pytest.raises(CannotResumeError, match="network file system"):
            directory.load()
    else:
        assert directory.load() is not None


def test_no_damaged_file_is_loaded(directory):
    path = directory.folder / SAVED
    whole = path.read_bytes()
    for at in range(0, len(whole), 7):
        for damaged in (whole[:at], whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :]):
            path.write_bytes(damaged)
            with pytest.raises(CannotResumeError, match="damaged"):
                directory.load()


def test_a_failed_write_leaves_no_file(directory, monkeypatch):
    def full(_descriptor):
        raise OSError(28, "No space left on device")

    (directory.folder / SAVED).unlink()
    monkeypatch.setattr(os, "fsync", full)
    with pytest.raises(OSError, match="No space"):
        directory.file.write(directory.machine.saved, 0)
    assert sorted(path.name for path in directory.folder.iterdir()) == [LEASES, RECORD, seal.SEAL]
