"""The `state/` directory."""

import errno
import json
import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

from ticketing.common import durable
from ticketing.common.durable import write_atomically
from ticketing.server.node.settings import NodeSettings, NodeSpec, OperatorCommand
from ticketing.server.node.state_files import REPLACE
from ticketing.server.shell.state_dir import (
    StateError,
    StateLock,
    StoredState,
    read_state,
    remove,
    running_pid,
)


def write(folder: Path, name: str, value: object) -> None:
    (folder / name).write_text(json.dumps(value))


def test_empty_directory_gives_defaults(tmp_path: Path) -> None:
    assert read_state(tmp_path) == StoredState()


def test_permit_record_and_floor_reach_the_node(tmp_path: Path) -> None:
    write(tmp_path, "permit.json", {"permit": "abc", "made_ms": 12})
    write(tmp_path, "record.json", {"domain": "00ff", "first_token": 5, "place": "node-1", "members": []})
    write(tmp_path, "floor.json", {"first_token": "4611686018427387000"})
    stored = read_state(tmp_path)
    assert stored == StoredState("abc", 12, 4611686018427387000, 4611686018427387000, "00ff")
    place = NodeSpec("node-1", "h:1", "h:2", "h:3")
    settings = stored.applied_to(NodeSettings(place="node-1", places=(place,)))
    assert (settings.permit, settings.permit_made_ms) == ("abc", 12)
    assert (settings.earlier_first_token, settings.earlier_domain) == (4611686018427387000, "00ff")
    write(tmp_path, "floor.json", {"first_token": "70", "formed": "60"})
    settings = read_state(tmp_path).applied_to(settings)
    assert (settings.earlier_first_token, settings.earlier_formed_token) == (70, 60)


@pytest.mark.parametrize(
    "content", [b"", b"{", b"[]", b'{"domain": "x"}', b'{"domain": 1, "first_token": "a"}']
)
def test_damaged_record_is_an_error(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "record.json").write_bytes(content)
    with pytest.raises(StateError, match=r"record\.json") as raised:
        read_state(tmp_path)
    assert raised.value.configuration


def test_write_replaces_the_file_with_private_mode(tmp_path: Path) -> None:
    write_atomically(tmp_path / "record.json", b"first")
    write_atomically(tmp_path / "record.json", b"second")
    path = tmp_path / "record.json"
    assert path.read_bytes() == b"second"
    assert path.stat().st_mode & 0o777 == 0o600
    assert [entry.name for entry in tmp_path.iterdir()] == ["record.json"]


def test_failed_write_keeps_the_old_content(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write_atomically(tmp_path / "record.json", b"first")

    def full(descriptor: int) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(os, "fsync", full)
    with pytest.raises(OSError, match="No space"):
        write_atomically(tmp_path / "record.json", b"second")
    assert (tmp_path / "record.json").read_bytes() == b"first"
    assert len(list(tmp_path.iterdir())) == 1


@pytest.mark.parametrize("failure", [0, errno.ENOTSUP, errno.EIO])
def test_macos_also_flushes_the_drive(tmp_path, monkeypatch, failure):
    flushed = []

    def control(descriptor, command):
        flushed.append((os.fstat(descriptor).st_ino, command))
        if failure:
            raise OSError(failure, "failed")

    monkeypatch.setattr(durable, "fcntl", SimpleNamespace(F_FULLFSYNC=51, fcntl=control))
    file = tmp_path / "record.json"
    if failure == errno.EIO:
        with pytest.raises(OSError, match="failed"):
            write_atomically(file, b"x")
        assert not file.exists()
    else:
        write_atomically(file, b"x")
        assert flushed == [(file.stat().st_ino, 51), (tmp_path.stat().st_ino, 51)]


def test_removing_a_missing_file_is_harmless(tmp_path: Path) -> None:
    write_atomically(tmp_path / "permit.json", b"x")
    remove(tmp_path, "permit.json")
    remove(tmp_path, "permit.json")
    assert list(tmp_path.iterdir()) == []


def test_lock_is_exclusive_and_names_the_pid(tmp_path: Path) -> None:
    folder = tmp_path / "deep" / "state"
    assert running_pid(folder) is None
    lock = StateLock(folder)
    assert folder.stat().st_mode & 0o777 == 0o700
    assert running_pid(folder) == os.getpid()
    with pytest.raises(StateError, match=f"process {os.getpid()}"):
        StateLock(folder)
    lock.release()
    lock.release()
    assert running_pid(folder) is None
    StateLock(folder).release()


def test_killed_process_releases_the_lock(tmp_path: Path) -> None:
    code = (
        "import sys, pathlib; from ticketing.server.shell.state_dir import StateLock;"
        "lock = StateLock(pathlib.Path(sys.argv[1])); print('held', flush=True); sys.stdin.read()"
    )
    with subprocess.Popen(
        [sys.executable, "-c", code, str(tmp_path)], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as other:
        assert other.stdout is not None
        assert other.stdout.readline() == b"held\n"
        assert running_pid(tmp_path) == other.pid
        with pytest.raises(StateError, match=str(other.pid)):
            StateLock(tmp_path)
        other.kill()
    StateLock(tmp_path).release()


def test_unwritable_directory_is_named(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(StateError, match="file") as raised:
        StateLock(tmp_path / "file" / "state")
    assert raised.value.configuration


def test_an_operators_command_reaches_the_node(tmp_path: Path) -> None:
    command = OperatorCommand(command_id="r1", who="ana", why="new host")
    write_atomically(tmp_path / REPLACE, msgspec.json.encode(command))
    place = NodeSpec("node-1", "h:1", "h:2", "h:3")
    settings = read_state(tmp_path).applied_to(NodeSettings(place="node-1", places=(place,)))
    assert settings.operator_command == command


@pytest.mark.parametrize("content", ['{"who": "ana"}', '{"command_id": ""}', "{}", "no json"])
def test_damaged_command_is_an_error(tmp_path: Path, content: str) -> None:
    (tmp_path / REPLACE).write_text(content)
    with pytest.raises(StateError, match=REPLACE):
        read_state(tmp_path)
