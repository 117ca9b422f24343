"""File ownership when root or another user edits a service user's files."""

import os
import shutil
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from ticketing.common.inputs.problems import ConfigError
from ticketing.common.inputs.reader import read_toml
from ticketing.operate.config.credentials.ca_files import add_ca, use_ca
from ticketing.operate.config.credentials.revisions import record_revision
from ticketing.operate.config.credentials.secret_files import add_secret
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.config.directory.create import plan_cluster, write_cluster
from ticketing.operate.config.directory.find import choose_node
from ticketing.operate.config.edit import replace_file, set_values
from ticketing.operate.config.load import load_node
from ticketing.operate.config.ownership import give_all_to_owner, give_folder_to_owner, give_to_owner
from ticketing.operate.config.replacement import adopt, prepare
from ticketing.server.node.settings import OperatorCommand

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="switching users needs root")

NODE_USER, NODE_GROUP, OTHER_USER = 64_001, 64_002, 64_003


def as_user(user: int, action: Callable[[], object]) -> str:
    """Run `action` in a child process as `user`. Return `done` or the error."""
    read, write = os.pipe()
    pid = os.fork()
    if not pid:
        try:
            os.setgroups([])
            os.setgid(NODE_GROUP)
            os.setuid(user)
            action()
            os.write(write, b"done")
        except BaseException as error:
            os.write(write, f"{type(error).__name__}: {error} {getattr(error, 'hint', '')}".encode())
        os._exit(0)
    os.close(write)
    with os.fdopen(read, "rb") as pipe:
        result = pipe.read().decode()
    os.waitpid(pid, 0)
    return result


@pytest.fixture
def home() -> Iterator[Path]:
    """A directory that all users can enter, unlike pytest's own."""
    folder = Path(tempfile.mkdtemp(prefix="ticketing-owners-")).resolve()
    folder.chmod(0o755)
    yield folder
    shutil.rmtree(folder)


@pytest.fixture
def cluster(home: Path) -> Path:
    """A cluster directory owned by the service user."""
    folder = home / "cluster"
    write_cluster(plan_cluster(nodes=3, tls=True, now_ms=1), folder)
    for path in (folder, *folder.rglob("*")):
        os.chown(path, NODE_USER, NODE_GROUP)
    return folder


def foreign(folder: Path) -> list[Path]:
    """Return the paths that the service user does not own."""
    found = (path for path in (folder, *folder.rglob("*")))
    return [path for path in found if (path.lstat().st_uid, path.lstat().st_gid) != (NODE_USER, NODE_GROUP)]


def test_root_keeps_credentials_readable(cluster: Path) -> None:
    directory = ClusterDirectory(cluster)
    directory.commit(add_secret(directory.nodes(), "client", "a-second-client-token"))
    directory.commit(add_ca(directory)[1])
    directory.commit(use_ca(directory)[1])
    assert foreign(cluster) == []
    assert as_user(NODE_USER, lambda: load_node(cluster / "node-1")) == "done"
    assert as_user(NODE_USER, (cluster / "node-1/tls/node.key").read_bytes) == "done"


def add_token(cluster, secret="a-second-client-token"):
    directory = ClusterDirectory(cluster)
    directory.commit(add_secret(directory.nodes(), "client", secret))
    record_revision(directory)


def revision(cluster):
    return load_node(cluster / "node-1").settings.node.token_revision


def test_group_reads_every_file_after_root_has_changed_a_token(cluster):
    for path in (cluster, *cluster.rglob("*")):
        os.chown(path, 0, NODE_GROUP)
        path.chmod(0o750 if path.is_dir() else 0o640)
    add_token(cluster)
    files = [path for path in cluster.rglob("*") if path.is_file()]
    assert as_user(NODE_USER, lambda: [path.read_bytes() for path in files]) == "done"
    assert as_user(NODE_USER, lambda: ClusterDirectory(cluster)) == "done"


def test_user_of_one_node_opens_it_after_root_has_changed_a_token(cluster):
    for path in (cluster, cluster / "admin.toml"):
        os.chown(path, 0, 0)
    cluster.chmod(0o755)
    add_token(cluster)
    assert as_user(NODE_USER, lambda: ClusterDirectory(cluster / "node-1").nodes()) == "done"


@pytest.mark.parametrize("mode", [0o600, 0o640])
@pytest.mark.parametrize("roots", [".", "admin.toml"])
def test_owner_of_the_nodes_changes_a_token_after_root(cluster, roots, mode):
    (cluster / "admin.toml").chmod(mode)
    cluster.chmod(0o770)
    os.chown(cluster / roots, 0, NODE_GROUP)
    add_token(cluster)
    before = revision(cluster)
    assert as_user(NODE_USER, lambda: add_token(cluster, "a-third-client-token")) == "done"
    assert revision(cluster) > before


@pytest.mark.parametrize("closed", ["tls/node.key", "tls"])
def test_unreadable_key_is_reported(cluster: Path, closed: str) -> None:
    assert as_user(NODE_USER, lambda: load_node(cluster / "node-1")) == "done"
    os.chown(cluster / "node-1" / closed, 0, 0)
    result = as_user(NODE_USER, lambda: load_node(cluster / "node-1"))
    assert result.startswith("ConfigError: ")
    assert f"tls.key: cannot read {cluster}/node-1/tls/node.key: permission denied" in result


def test_replacement_belongs_to_the_node_user(cluster: Path) -> None:
    command = OperatorCommand(command_id="c", who="root", why="a test")
    target = cluster / "replacements/node-2-1"
    source = load_node(cluster / "node-2")
    prepare(cluster, source, source.settings.node.node_list, "node-2", target, command)
    assert foreign(cluster) == []
    assert as_user(NODE_USER, lambda: load_node(target)) == "done"
    adopt(cluster, "node-2", target, running=False)
    assert foreign(cluster) == []


def test_links_are_never_chowned(cluster: Path, home: Path) -> None:
    secret = home / "secret"
    secret.write_text("root's")
    secret.chmod(0o600)
    log, node = cluster / "node-1" / "node.log", cluster / "node-1"
    os.link(secret, log)
    descriptor = os.open(log, os.O_RDONLY)
    with pytest.raises(OSError, match="hard link"):
        give_to_owner(descriptor, node)
    os.close(descriptor)
    (cluster / "link").symlink_to(home)
    for give in (give_folder_to_owner, give_all_to_owner):
        with pytest.raises(OSError, match=r".+"):
            give(cluster / "link", node)
    with pytest.raises(OSError, match="replaced the directory"):
        give_all_to_owner(cluster / "node-2", node)  # Root did not create this directory.
    assert secret.stat().st_uid == home.stat().st_uid == 0


def test_unreadable_lost_and_found_is_ignored(cluster):
    (cluster / "lost+found").mkdir(mode=0o700)
    assert as_user(NODE_USER, lambda: choose_node(cluster)) == "done"
    os.chown(cluster / "node-1", 0, 0)
    assert "node-1/node.toml: permission denied" in as_user(NODE_USER, lambda: choose_node(cluster))


def test_root_owned_file_stays_root_owned(home: Path) -> None:
    file = home / "client.toml"
    file.write_text('token = "x"\n')
    os.chown(file, 0, NODE_GROUP)
    set_values(file, {"token": "y"})
    assert (file.stat().st_uid, file.stat().st_gid, file.stat().st_mode & 0o777) == (0, NODE_GROUP, 0o600)


def test_group_read_access_is_kept(home: Path) -> None:
    file = home / "node.toml"
    file.write_text('token = "x"\n')
    os.chown(file, 0, NODE_GROUP)
    file.chmod(0o640)
    set_values(file, {"token": "y"})
    assert file.stat().st_mode & 0o777 == 0o640
    parsed = read_toml(file)
    parsed.check_mode(file)
    assert not parsed.warnings
    assert as_user(NODE_USER, file.read_text) == "done"


def test_write_that_would_change_the_owner_is_refused(home: Path) -> None:
    folder = home / "theirs"
    folder.mkdir()
    file = folder / "node.toml"
    file.write_text('token = "x"\n')
    os.chown(folder, OTHER_USER, NODE_GROUP)
    result = as_user(OTHER_USER, lambda: replace_file(file, b"y"))
    assert result.startswith(f"ConfigError: {file}: cannot write")
    assert file.read_text() == 'token = "x"\n'
    assert list(folder.iterdir()) == [file]


def test_one_unwritable_file_prevents_the_whole_change(cluster):
    first, last = cluster / "node-1/node.toml", cluster / "node-3/node.toml"
    before = first.read_bytes()
    last.parent.chmod(0o500)
    assert "cannot write" in as_user(
        NODE_USER, lambda: ClusterDirectory(cluster).commit({first: b"", last: b""})
    )
    assert first.read_bytes() == before


def test_journal_of_another_user_is_not_replayed(cluster):
    as_user(NODE_USER, lambda: (cluster / ".journal.json").write_text("[]"))
    with pytest.raises(ConfigError, match="another user"), ClusterDirectory(cluster).lock():
        pass
