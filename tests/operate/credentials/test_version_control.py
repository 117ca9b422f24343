"""The cluster directory lives in version control: each host has a clone, or a merge fails."""

import codecs
import errno
import os
import shutil
import time
from itertools import count
from pathlib import Path

import pytest

from tests.operate.credentials.hosts import INTERRUPTED, NODES
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.diagnostics.checks import unfinished_operations
from ticketing.server.shell.state_dir import StateLock

pytestmark = pytest.mark.slow

CONFLICT = b'<<<<<<< HEAD\n{"revisions":[1]}\n=======\n{"revisions":[2]}\n>>>>>>> origin/main\n'
DAMAGE = {
    "conflict": (CONFLICT, "unresolved merge conflict"),
    "empty": (b"", "it is empty"),
    "truncated": (b'{"revisions":[1', "truncated"),
    "wrong type": (b'{"revisions":["1"]}', "Expected `int`"),
    "no object": (b"null", "Expected `object`"),
    "no secret": (b'{"removals":[{"kind":"client","name":"a","fingerprints":[],"logins":[]}]}', "length"),
    "UTF-16": ("{}".encode("utf-16"), "UTF-16"),
    "too large": (b" " * 2**21, "larger than"),
}


def names(process):
    return {rights.name for rights in process.named.values()}


def copy(source, target):
    return shutil.copytree(source, target, dirs_exist_ok=True, ignore=shutil.ignore_patterns("state"))


@pytest.fixture
def clones(make_hosts):
    """Each node runs from its host's own clone of the whole directory."""
    hosts = make_hosts("manual")
    hosts.run("token add --name leaked --files-only")
    hosts.run("token add --name billing --files-only")
    hosts.spare = hosts.run("token add --files-only")["fingerprint"]
    hosts.in_grace = True
    hosts.clones = {name: copy(hosts.root, hosts.remote / f"clone-of-{name}") for name in NODES}
    for name, clone in hosts.clones.items():
        hosts.directories[name] = clone / name
        StateLock(clone / name / "state").release()
        hosts.load(name)
    return hosts


def change_first_two(hosts, command):
    hosts.run(f"{command} --files-only --dir {hosts.clones['node-1']}")
    copy(hosts.clones["node-1"], hosts.clones["node-2"])
    for name in NODES[:2]:
        hosts.load(name)


def pull_into(hosts, source, *names):
    for name in names:
        copy(hosts.clones[source], hosts.clones[name])
        hosts.load(name)


@pytest.mark.parametrize("which", ["leaked", "{spare}"])
@pytest.mark.parametrize(
    "missed", [["token add --name reports"], ["token remove leaked --yes", "token add --name leaked"]]
)
def test_revocation_in_an_outdated_clone_fails_until_all_have_pulled(clones, which, missed):
    for command in missed:
        change_first_two(clones, command)
    before = clones.newest().fingerprints
    command = f"token remove {which.format(spare=clones.spare)} --yes --dir {clones.clones['node-3']}"
    clones.refuses(command, 9)
    pull_into(clones, "node-1", "node-3")
    clones.run(command, 9)
    assert clones.newest() is clones.running["node-3"]
    assert clones.newest().fingerprints != before
    pull_into(clones, "node-3", "node-1", "node-2")
    clones.run(command)


@pytest.mark.parametrize("ahead_s", [0, 3600])
def test_clone_with_the_clusters_tokens_under_another_revision_is_current(clones, monkeypatch, ahead_s):
    Path("secret").write_text("the-secret-of-the-shop")
    time_ns = time.time_ns
    for name, clone in clones.clones.items():
        with monkeypatch.context() as patch:
            patch.setattr(time, "time_ns", lambda own=name: time_ns() + ahead_s * 10**9 * (own == "node-1"))
            clones.run(f"token add --name shop --from secret --files-only --dir {clone}")
        clones.load(name)
    for name in ("leaked", "billing"):
        clones.run(f"token remove {name} --yes --dir {clones.clones['node-2']}", 9)
        assert "out of date" not in clones.output
    assert names(clones.newest()) == {"shop"}


def test_revocation_that_leads_back_to_a_clones_older_tokens_stays(clones):
    change_first_two(clones, "token add --name shop")
    pull_into(clones, "node-1", "node-3")
    change_first_two(clones, "token remove shop --yes")
    clones.refuses(f"token remove leaked --yes --dir {clones.clones['node-3']}", 9)


@pytest.fixture
def hosts(make_hosts):
    hosts = make_hosts("ssh")
    hosts.run("token add --name leaked")
    hosts.bookkeeping = hosts.root / "token-changes.json"
    return hosts


def revoke(hosts, cause):
    before = hosts.newest().revision
    hosts.run("token remove leaked --disconnect --yes")
    assert [names(each) for each in hosts.running.values()] == [set()] * 3
    assert hosts.newest().revision > before
    (warning,) = (line for line in hosts.output.splitlines() if "token-changes.json" in line)
    assert cause in warning
    assert not (hosts.root / ".journal.json").exists()


@pytest.mark.parametrize("damage", DAMAGE)
def test_damaged_bookkeeping_is_named_and_left_alone(hosts, damage):
    content, cause = DAMAGE[damage]
    hosts.bookkeeping.write_bytes(content)
    revoke(hosts, cause)
    assert hosts.bookkeeping.read_bytes() == content


def test_other_commands_work_and_warn_until_the_conflict_is_gone(hosts):
    hosts.bookkeeping.write_bytes(CONFLICT)
    for command in (
        "token list",
        "token add",
        "config push",
        "token rotate --kind admin --yes",
        "config set limits.keys 500",
        "node replace --node 2 --host d.example --yes",
    ):
        hosts.run(command)
        assert hosts.output.count("merge conflict") == 1, command
    assert [each.level for each in unfinished_operations(hosts.root)] == ["warning"]
    assert hosts.bookkeeping.read_bytes() == CONFLICT
    hosts.bookkeeping.unlink()
    revision = hosts.newest().revision
    hosts.run("token remove leaked --yes")
    assert "warning" not in hosts.output
    assert revision in ClusterDirectory(hosts.root).token_changes.revisions


@pytest.mark.parametrize("base", ["", "||||||| base\n{}\n"])
def test_conflict_in_the_operations_stops_a_rotation_but_no_revocation(hosts, base):
    file = hosts.root / "operations.json"
    conflict = f"<<<<<<< HEAD\n{{}}\n{base}=======\n{file.read_text()}\n>>>>>>> origin/main\n"
    file.write_text(conflict)
    hosts.ssh_down.add("c.example")
    hosts.run("token remove leaked --yes", 9)
    hosts.ssh_down.clear()
    hosts.run("token remove leaked --yes")
    assert "merge conflict" in hosts.output
    assert [names(each) for each in hosts.running.values()] == [set()] * 3
    assert file.read_text() == conflict
    hosts.refuses("token rotate", 2)
    assert [each.level for each in unfinished_operations(hosts.root)] == ["fault"]
    file.write_text("{}")
    hosts.run("token rotate --yes")


def test_conflict_does_not_hide_an_unfinished_replacement(hosts):
    hosts.run("node replace --node 2 --host d.example --yes --no-wait")
    file = hosts.root / "operations.json"
    file.write_text(f"<<<<<<< HEAD\n{{}}\n=======\n{file.read_text()}\n>>>>>>> origin/main\n")
    assert list(ClusterDirectory(hosts.root).operations.replacements) == ["node-2"]


@pytest.mark.parametrize("make", [Path.mkdir, os.mkfifo, lambda path: path.symlink_to(path.name)])
def test_something_else_in_place_of_the_bookkeeping(hosts, make):
    hosts.bookkeeping.unlink()
    make(hosts.bookkeeping)
    revoke(hosts, "is not a regular file")


def test_unreadable_bookkeeping(hosts, monkeypatch):
    real_open, content = Path.open, hosts.bookkeeping.read_bytes()

    def guarded(path, *arguments, **options):
        if path == hosts.bookkeeping:
            raise PermissionError(errno.EACCES, "Permission denied")
        return real_open(path, *arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(Path, "open", guarded)
        revoke(hosts, "make it readable")
    assert hosts.bookkeeping.read_bytes() == content


def test_bookkeeping_that_cannot_be_replaced(hosts, monkeypatch):
    """A file that is mounted on its own passes every check of permissions."""

    def write(path, *arguments, **options):
        if path == hosts.bookkeeping:
            raise OSError(errno.EBUSY, "Device or resource busy")
        hosts._write(path, *arguments, **options)

    monkeypatch.setattr("ticketing.operate.config.edit.write_atomically", write)
    revoke(hosts, "cannot write")


def test_conflict_does_not_block_the_completion_of_an_interrupted_removal(hosts):
    intact = hosts.bookkeeping.read_bytes()
    for step in count():
        hosts.run("token remove leaked --disconnect --yes", None, kill_after=step)
        if hosts.code != INTERRUPTED:
            break
        hosts.bookkeeping.write_bytes(CONFLICT)
        hosts.run("token remove --disconnect --yes")
        assert [names(each) for each in hosts.running.values()] == [set()] * 3, step
        assert hosts.bookkeeping.read_bytes() == CONFLICT
        hosts.bookkeeping.write_bytes(intact)
        hosts.run("token add --name leaked")
        intact = hosts.bookkeeping.read_bytes()
    assert step > len(NODES)


@pytest.mark.parametrize("name", ["token-changes.json", "operations.json"])
def test_byte_order_mark_is_accepted(hosts, name):
    before, file = ClusterDirectory(hosts.root), hosts.root / name
    file.write_bytes(codecs.BOM_UTF8 + file.read_bytes() + b"\r\n")
    after = ClusterDirectory(hosts.root)
    assert (after.token_changes, after.operations) == (before.token_changes, before.operations)
    hosts.run("token remove leaked --yes")
    assert "warning" not in hosts.output
