"""A host's identity must survive a reboot, and must never be equal on two hosts."""

import hashlib
import socket

import pytest

from ticketing.server.shell.host import HOST_ID, host_identity, shared_file_system

ONE, OTHER = "1" * 32, "2" * 32
HOST = "/dev/vda / ext4 rw 0 0\n"
IMAGE = "overlay / overlay rw 0 0\n"
WITH_MOUNT = IMAGE + "/dev/vda /etc/machine-id ext4 ro 0 0\n"


@pytest.fixture
def identity(tmp_path, monkeypatch):
    for variable in (HOST_ID, "container", "KUBERNETES_SERVICE_HOST"):
        monkeypatch.delenv(variable, raising=False)
    for folder in ("etc", "run", "proc/self"):
        (tmp_path / folder).mkdir(parents=True)

    def of(machine_id, name, mounts):
        (tmp_path / "etc/machine-id").write_text(f"{machine_id}\n")
        (tmp_path / "proc/self/mounts").write_text(mounts)
        monkeypatch.setattr(socket, "gethostname", lambda: name)
        return host_identity(tmp_path)

    return of


@pytest.mark.parametrize(
    ("first", "second", "same"),
    [
        ((ONE, "a", HOST), (ONE, "a", HOST), True),
        ((ONE, "localhost", HOST), (OTHER, "localhost", HOST), False),
        ((ONE, "a", HOST), (ONE, "clone", HOST), False),
        (("", "a", ""), ("", "b", ""), False),
        ((ONE, "a", WITH_MOUNT), (ONE, "a", WITH_MOUNT), True),
        ((ONE, "a", WITH_MOUNT), (ONE, "clone", WITH_MOUNT), False),
        ((ONE, "0123456789ab", WITH_MOUNT), (ONE, "ba9876543210", WITH_MOUNT), False),
        ((ONE, "node-1", WITH_MOUNT), (OTHER, "node-1", WITH_MOUNT), False),
        ((ONE, "0123456789ab", IMAGE), (ONE, "ba9876543210", IMAGE), False),
    ],
)
def test_hosts_are_told_apart(identity, first, second, same):
    assert identity(*first)
    assert (identity(*first) == identity(*second)) == same
    assert ONE not in identity(*first)


def test_identities_that_release_1_0_stored_match_only_where_they_were_unique(identity):
    def stored(source):
        return hashlib.sha256(f"ticketing host {source}".encode()).hexdigest()[:32]

    assert identity(ONE, "a", HOST) == stored(f"{ONE} a")
    assert identity(ONE, "0123456789ab", IMAGE) == stored("0123456789ab")
    assert identity(ONE, "a", WITH_MOUNT) != stored(ONE)


@pytest.mark.parametrize(
    "host",
    [("uninitialized", "localhost.localdomain", HOST), (ONE, "node-1", IMAGE), ("", "node-1", WITH_MOUNT)],
)
def test_values_that_many_hosts_share_identify_none(identity, host):
    assert identity(*host) == ""


@pytest.mark.parametrize(
    "marker", [".dockerenv", "run/.containerenv", "KUBERNETES_SERVICE_HOST", "container"]
)
def test_a_container_needs_the_variable_whatever_its_storage_driver(identity, tmp_path, monkeypatch, marker):
    if "." in marker:
        (tmp_path / marker).touch()
    else:
        monkeypatch.setenv(marker, "yes")
    assert identity(ONE, "node-1", HOST) == ""
    monkeypatch.setenv(HOST_ID, "worker-1")
    first = identity(ONE, "node-1", HOST)
    monkeypatch.setenv(HOST_ID, "worker-2")
    assert identity(ONE, "node-1", HOST) not in ("", first)


def test_a_leftover_marker_does_not_make_a_host_a_container(identity, tmp_path):
    expected = identity(ONE, "a", HOST)
    (tmp_path / ".dockerenv").touch()
    (tmp_path / "proc/self/ns").mkdir()
    (tmp_path / "proc/self/ns/uts").symlink_to("uts:[4026531838]")
    assert identity(ONE, "a", HOST) == expected


@pytest.mark.parametrize(
    ("folder", "expected"),
    [
        ("a b/state", "nfs4"),
        ("link/state", "nfs4"),
        ("a b/local/state", ""),
        ("a bc", ""),
        ("top", "fuse.sshfs"),
    ],
)
def test_the_innermost_and_topmost_mount_decides(tmp_path, folder, expected):
    (tmp_path / "proc/self").mkdir(parents=True)
    (tmp_path / "link").symlink_to("a b")
    mounts = [(r"a\040b", "nfs4"), (r"a\040b/local", "xfs"), ("top", "ext4"), ("top", "fuse.sshfs")]
    lines = (f"source {tmp_path}/{point} {kind} rw 0 0\n" for point, kind in mounts)
    (tmp_path / "proc/self/mounts").write_text(HOST + "".join(lines))
    assert shared_file_system(tmp_path / folder, tmp_path) == expected
