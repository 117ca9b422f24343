"""The cluster directory lives in version control: a pipeline checks it out, each host has a clone, or a merge fails."""

import codecs
import errno
import os
import shutil
import time
from itertools import count
from pathlib import Path

import pytest

from tests.operate.credentials.hosts import INTERRUPTED, NODES
from ticketing.cli.main import main
from ticketing.config.directory.cluster import ClusterDirectory
from ticketing.operate.diagnostics.checks import unfinished_operations
from ticketing.server.state_dir import StateLock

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
def printed(capsys):
    def run(command, code=0):
        capsys.readouterr()
        assert main(command.split()) == code
        return capsys.readouterr()

    return run


@pytest.mark.parametrize(
    ("command", "line"),
    [
        ("token add --name shop", "Give its users the directory"),
        ("token remove leaked --yes", "Removed token leaked.\n"),
        ("config set limits.keys 500", "copy each node.toml to its host"),
    ],
)
def test_pipeline_in_a_fresh_checkout_is_told_to_copy_its_files(make_hosts, printed, command, line):
    hosts = make_hosts("manual")
    hosts.run("token add --name leaked")
    earlier_run = copy(hosts.root, hosts.root.with_name(".earlier"))
    hosts.run(f"token add --name search --dir {earlier_run}")
    for name in NODES:
        copy(earlier_run / name, hosts.directories[name])
        hosts.load(name)
    out, err = printed(command)
    assert line in (out + err if "config" in command else out)
    assert "can revive revoked tokens" in err
    assert "not in effect" not in err
    assert "again there" not in err
    hosts.copy_by_hand()
    assert "search" not in names(hosts.newest())


@pytest.fixture
def clones(make_hosts):
    """Each node runs from its host's own clone of the whole directory."""
    hosts = make_hosts("manual")
    hosts.run("token add --name leaked")
    hosts.run("token add --name billing")
    hosts.spare = hosts.run("token add")["fingerprint"]
    hosts.in_grace = True
    hosts.clones = {name: copy(hosts.root, hosts.remote / f"clone-of-{name}") for name in NODES}
    for name, clone in hosts.clones.items():
        hosts.directories[name] = clone / name
        StateLock(clone / name / "state").release()
        hosts.load(name)
    return hosts


def change_first_two(hosts, command):
    hosts.run(f"{command} --dir {hosts.clones['node-1']}")
    copy(hosts.clones["node-1"], hosts.clones["node-2"])
    hosts.load("node-2")


@pytest.mark.parametrize("which", ["leaked", "{spare}"])
def test_revocation_in_an_outdated_clone_fails_until_it_has_pulled(clones, printed, which):
    change_first_two(clones, "token add --name reports")
    before = clones.newest()
    command = f"token remove {which.format(spare=clones.spare)} --yes --dir {clones.clones['node-3']}"
    out, err = printed(command, 9)
    assert "is not revoked" in err
    assert "run this command again there" in err
    assert "Removed token leaked." not in out
    clones.load("node-3")
    assert clones.newest().fingerprints == before.fingerprints
    copy(clones.clones["node-1"], clones.clones["node-3"])
    printed(command)
    assert clones.newest() is clones.running["node-3"]
    assert clones.newest().fingerprints != before.fingerprints
    assert "reports" in names(clones.newest())


def test_removal_in_a_clone_that_missed_the_tokens_new_secret_only_warns(clones):
    """A script that replaces the secret in one clone after another does exactly this."""
    change_first_two(clones, "token remove leaked --yes")
    change_first_two(clones, "token add --name leaked")
    clones.run(f"token remove leaked --yes --dir {clones.clones['node-3']}")
    assert "not in effect" in clones.output


def test_script_makes_the_same_changes_in_each_clone(clones, printed):
    """Between its steps, a later clone is behind the first. Each step is in effect all the same."""
    Path("secret").write_text("the-secret-of-the-shop")
    for clone in clones.clones.values():
        printed(f"token remove leaked --yes --dir {clone}")
        assert "Give its users" in printed(f"token add --name shop --from secret --dir {clone}").out
        printed(f"token remove billing --yes --dir {clone}")
    assert [names(each) for each in clones.running.values()] == [{"shop"}] * 3


def test_clone_with_the_clusters_tokens_under_another_revision_revokes(clones, printed):
    Path("secret").write_text("the-secret-of-the-shop")
    for clone in clones.clones.values():
        printed(f"token add --name shop --from secret --dir {clone}")
    for name in ("leaked", "billing"):
        assert "out of date" not in printed(f"token remove {name} --yes --dir {clones.clones['node-1']}").err
    clones.load("node-1")
    assert names(clones.newest()) == {"shop"}


def test_revocation_outranks_the_same_tokens_from_a_clone_with_a_fast_clock(clones, printed, monkeypatch):
    Path("secret").write_text("the-secret-of-the-shop")
    time_ns = time.time_ns
    with monkeypatch.context() as patch:
        patch.setattr(time, "time_ns", lambda: time_ns() + 3600 * 10**9)
        printed(f"token add --name shop --from secret --dir {clones.clones['node-1']}")
    for name in ("node-2", "node-3"):
        printed(f"token add --name shop --from secret --dir {clones.clones[name]}")
    printed(f"token remove leaked --yes --dir {clones.clones['node-2']}")
    clones.load("node-2")
    assert names(clones.newest()) == {"billing", "shop"}


def test_revocation_that_leads_back_to_a_clones_older_tokens_stays(clones, printed):
    change_first_two(clones, "token add --name shop")
    copy(clones.clones["node-1"], clones.clones["node-3"])
    clones.load("node-3")
    change_first_two(clones, "token remove shop --yes")
    printed(f"token remove leaked --yes --dir {clones.clones['node-3']}", 9)
    clones.load("node-3")
    assert "shop" not in names(clones.newest())


def test_token_that_an_outdated_clone_adds_is_not_offered_to_users(clones, printed):
    change_first_two(clones, "token add --name reports")
    out, err = printed(f"token add --name shop --dir {clones.clones['node-3']}")
    assert "Give its users" not in out
    assert "not in effect" in err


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

    monkeypatch.setattr("ticketing.config.edit.write_atomically", write)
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
