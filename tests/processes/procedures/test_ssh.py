"""The SSH transport of `config push`, against a real sshd in a network namespace."""

import os
import shutil

import pytest

from tests.processes.procedures.sshd import SERVICE_UID, running_sshd
from tests.support.needs import missing
from ticketing.common.inputs.client_models import PushTable
from ticketing.operate.config.directory.journal import digest
from ticketing.operate.config.external import Pair
from ticketing.operate.console.errors import CommandFailed
from ticketing.operate.remote.host_certificate import Request, make_folders, remote_problem
from ticketing.operate.remote.ssh import Target, inspect, read, write

pytestmark = [pytest.mark.process, pytest.mark.slow]

TARGET = Target("root@a.example", "/var/lib/ticketing/it's $node 1", PushTable())
FILES = {"node.toml": b"'$x' \\n\x00\xff", "tls/-a key": b"k" * 300_000, "state/permit.json": b"{}"}
DIGESTS = {name: digest(content) for name, content in FILES.items()}


@pytest.fixture
def remote(tmp_path, monkeypatch):
    """The host's node directory."""
    with running_sshd(tmp_path, "a.example"):
        monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
        yield tmp_path / TARGET.directory.lstrip("/")


def contents(directory):
    return {
        str(path.relative_to(directory)): path.read_bytes() for path in directory.rglob("*") if path.is_file()
    }


def permissions(path):
    return path.stat().st_uid, path.stat().st_gid, path.stat().st_mode & 0o777


def test_first_push_creates_private_files_for_the_service_user(remote):
    assert inspect(TARGET, FILES, "state") == (dict.fromkeys(FILES, "absent"), [], b"")
    assert not remote.exists()
    write(TARGET, FILES, {})
    assert contents(remote) == FILES
    for path in (remote, *remote.rglob("*")):
        assert permissions(path) == (SERVICE_UID, SERVICE_UID, 0o700 if path.is_dir() else 0o600)
    assert inspect(TARGET._replace(destination="ticketing@a.example"), FILES, "state") == (
        DIGESTS,
        ["permit.json"],
        FILES["node.toml"],
    )
    for text in (
        "# revision = 99\r\n[secrets]\r\nrevision = 17\r\nrevision_digest = '99'",
        "# Token revision: 17 ab (keep)\n[node]",
        "\ufeff# Token revision: 17 ab\r[node]\r",
    ):
        (remote / "node.toml").write_bytes(text.encode())
        found = inspect(TARGET, FILES, "state")
        assert (found.state, found.revision) == (["permit.json"], 17)
    (remote / "empty").touch()
    assert read(TARGET, ["tls/-a key", "none", "empty"]) == {
        "tls/-a key": FILES["tls/-a key"],
        "none": None,
        "empty": b"",
    }


def test_failed_push_replaces_no_file(remote):
    write(TARGET, FILES, {})
    with pytest.raises(CommandFailed, match=r"permit\.json"):
        write(TARGET, {"node.toml": b"new", "state/permit.json": b"new"}, {"node.toml": DIGESTS["node.toml"]})
    (remote / "tls").chmod(0o500)
    with pytest.raises(CommandFailed, match="Permission denied"):
        write(TARGET, dict.fromkeys(FILES, b"new"), DIGESTS)
    assert contents(remote) == FILES


def test_truncated_upload_runs_nothing(remote, tmp_path):
    wrapper = tmp_path / "ssh"
    wrapper.write_text(wrapper.read_text().replace("\nexec ", "\nhead -c -2 | "))
    with pytest.raises(CommandFailed):
        write(TARGET, FILES, {})
    assert not remote.exists()


def test_replacement_is_atomic_and_keeps_links_and_group_access(remote):
    remote.mkdir()
    file = remote / "real.toml"
    file.write_bytes(b"old")
    os.chown(file, 0, SERVICE_UID)
    file.chmod(0o640)
    (remote / "node.toml").symlink_to(file.name)
    with file.open("rb") as reader:
        write(TARGET, {"node.toml": b"new"}, {"node.toml": digest(b"old")})
        assert (reader.read(), file.read_bytes()) == (b"old", b"new")
    write(TARGET, {"node.tokens.toml": b""}, {})
    assert permissions(file) == permissions(remote / "node.tokens.toml") == (0, SERVICE_UID, 0o640)


def test_unusable_targets_fail_the_inspection(remote):
    for change, message in (
        ({"settings": PushTable(owner="absent")}, "no user absent"),
        ({"destination": "guest@a.example"}, "cannot create"),
        ({"destination": "ssh://root@a.example:2222"}, "refused"),
    ):
        with pytest.raises(CommandFailed, match=message):
            inspect(TARGET._replace(**change), FILES, "state")


def test_sudo(remote):
    if not shutil.which("sudo"):
        missing("this test needs sudo")
    write(TARGET._replace(destination="guest@a.example", settings=PushTable(sudo=True)), FILES, {})
    assert contents(remote) == FILES
    assert permissions(remote / "node.toml") == (SERVICE_UID, SERVICE_UID, 0o600)


def test_external_certificate_is_read_as_the_service_user(remote):
    request = Request("node-1", ("a.example",), Pair("tls/node.pem", "tls/node.key"), b"")
    make_folders(request, TARGET)
    assert permissions(remote / "tls") == (SERVICE_UID, SERVICE_UID, 0o700)
    cannot = f"the user ticketing cannot read {TARGET.directory}/tls"
    assert remote_problem(request, TARGET) == f"{cannot}/node.pem: No such file or directory"
    (remote / "tls/node.pem").touch()
    (remote / "tls/node.pem").chmod(0o644)
    (remote / "tls/node.key").touch(0o600)
    assert remote_problem(request, TARGET) == f"{cannot}/node.key: Permission denied"
