"""The list of revoked secrets in the files, which no command shortens. The simulated nodes keep no set of their own."""

import shutil
import subprocess

import pytest

from tests.support.cli_in_process import exported_secret
from ticketing.common.inputs.problems import ConfigError
from ticketing.operate.config.credentials.revoked_files import listed_by, listed_in, revoking
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.config.directory.records import Removal
from ticketing.operate.config.edit import set_values
from ticketing.operate.config.load import load_node
from ticketing.protocol.reports.revocations import fingerprint

pytestmark = pytest.mark.slow


def lists(folders):
    return [listed_by([load_node(folder)]) for folder in folders]


@pytest.fixture
def hosts(make_hosts):
    hosts = make_hosts("ssh")
    hosts.leaked = hosts.run("token add --name leaked")["fingerprint"]
    return hosts


def test_only_a_removal_or_a_finished_rotation_of_a_token_is_listed(hosts):
    old = {fingerprint(hosts.token()), fingerprint(hosts.token("admin")), hosts.leaked}
    hosts.run("token rotate --kind peer")
    for which in ("", "--kind admin", "leaked"):
        hosts.run(f"token rotate {which}")
    assert lists(hosts.directories.values()) == [set()] * 3
    for which in ("", "--kind admin", "--name leaked"):
        hosts.run(f"token rotate {which} --finish --yes")
    assert lists(hosts.directories.values()) == [old] * 3


def test_a_forced_push_from_an_old_copy_keeps_the_hosts_list(hosts, tmp_path):
    shutil.copytree(hosts.root, tmp_path / "old")
    hosts.run("token remove leaked --yes")
    hosts.run("config push --force --dir old")
    assert lists(hosts.directories.values()) == [{hosts.leaked}] * 3


def test_a_pull_keeps_a_revocation_that_has_not_reached_the_hosts(hosts):
    hosts.run("token remove leaked --yes --files-only")
    hosts.run("config pull --yes")
    hosts.run("token list")
    assert "the revoked token leaked is still in" in hosts.output
    hosts.refuses("token update leaked --max-held 1", 2)
    assert hosts.run("token tidy")["names"] == ["leaked"]
    assert not hosts.newest().named


def test_a_revoked_secret_cannot_be_added_again(hosts, tmp_path):
    (tmp_path / "secret").write_text(exported_secret(hosts.root, "leaked"))
    hosts.run("token remove leaked --yes --files-only")
    for options in ("", "--kind admin", "--name leaked"):
        hosts.refuses(f"token add --from secret --files-only {options}", 2)


def test_a_damaged_client_file_does_not_keep_a_removal_from_the_hosts(hosts):
    (hosts.root / "client.toml").write_text("<<<<<<< damaged")
    hosts.run("token remove leaked --yes")
    assert not any(process.named for process in hosts.running.values())


def test_the_list_takes_only_fingerprints(hosts):
    set_values(
        file := hosts.root / "node-1/node.toml", {"secrets.revoked": ["a pasted secret", hosts.leaked]}
    )
    assert listed_in(file.read_bytes()) == [hosts.leaked]
    with pytest.raises(ConfigError, match="must be a fingerprint"):
        load_node(file)


def test_update_and_rotate_take_the_name_once(hosts):
    assert hosts.run("token update leaked --max-held 1")["max_held"] == 1
    for line in ("update --max-held 2", "update leaked --name leaked --max-held 2", "rotate a --name leaked"):
        hosts.refuses(f"token {line}", 2)


@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
def test_out_destroys_no_file_and_git_stages_no_secret(hosts, tmp_path):
    def git(*words):
        return subprocess.run(
            ["git", *words], cwd=tmp_path, capture_output=True, text=True, check=True
        ).stdout

    (tmp_path / "tracked").touch()
    git("init")
    git("add", "tracked")
    (tmp_path / ".env").write_text("URL=postgresql:///shop\n")
    (tmp_path / "empty").touch()
    for out in (".env", "tracked"):
        hosts.refuses(f"token add --name a --out {out}", 2)
    assert (tmp_path / ".env").read_text() == "URL=postgresql:///shop\n"
    for name in "ab":
        hosts.run(f"token add --name {name} --out empty")
        assert (tmp_path / "empty").read_text() == exported_secret(hosts.root, name) + "\n"
    assert git("check-ignore", "empty") == "empty\n"


@pytest.mark.parametrize(("kind", "other"), [("client", "admin"), ("admin", "client")])
@pytest.mark.parametrize("commands", [["rotate --yes"], ["add", "remove --old --yes"]])
def test_a_secret_of_both_kinds_is_revoked_only_with_the_second(hosts, tmp_path, kind, other, commands):
    (tmp_path / "secret").write_text(shared := hosts.token(other))
    hosts.run(f"token add --kind {kind} --from secret")
    assert hosts.token(kind) == shared
    for command in commands:
        hosts.run(f"token {command} --kind {kind}")
    assert not any(fingerprint(shared) in each for each in lists(hosts.directories.values()))
    hosts.run(f"token rotate --kind {other} --yes")
    assert all(fingerprint(shared) in each for each in lists(hosts.directories.values()))


def test_a_removal_leaves_a_token_that_is_not_revoked(hosts):
    working = hosts.token()
    newer = hosts.run("token add")["fingerprint"]
    for file in hosts.root.glob("node-*/node.toml"):  # Another copy has revoked it through the nodes.
        set_values(file, {"secrets.revoked": [newer]})
    for which in ("--old", fingerprint(working)):
        hosts.refuses(f"token remove {which} --yes", 2)
        assert "token tidy" in hosts.output
    hosts.run("token tidy")
    assert hosts.token() == working


def test_no_hint_offers_to_keep_a_revoked_token(hosts):
    cluster = ClusterDirectory(hosts.root)
    with cluster.lock():  # A pull has brought back the token of an unfinished removal.
        cluster.token_changes.removals = [Removal("client", [hosts.leaked], name="leaked", whole=True)]
        cluster.commit(revoking(cluster.nodes(), [hosts.leaked]))
    hosts.run("token remove --disconnect --yes", 9)
    assert "keep it" not in hosts.output
    hosts.run(f"token remove {hosts.leaked} --yes")
    assert not hosts.newest().named


@pytest.fixture
def full(hosts, monkeypatch):
    """The files list as many fingerprints as they may."""
    monkeypatch.setattr("ticketing.operate.config.credentials.revoked_files.LISTED_MAX", 1)
    shutil.copytree(hosts.root, "old")
    hosts.run("token add --name team")
    hosts.run("token remove leaked --yes")
    return hosts


@pytest.mark.parametrize("which", ["", "--kind admin", "team"])
def test_a_full_list_stops_the_end_of_a_rotation(full, which):
    full.run(f"token rotate {which}")
    full.refuses(f"token rotate {which} --finish --yes", 2)
    assert "clear-the-revocations.md" in full.output


@pytest.mark.parametrize("option", ["", "--files-only"])
def test_a_full_list_stops_a_removal_that_no_node_stores(full, option):
    full.refuses(f"token remove team --yes {option}", 2)
    assert "clear-the-revocations.md" in full.output


@pytest.mark.parametrize("command", ["config push --force", "config pull --yes"])
def test_two_lists_that_do_not_fit_together_leave_the_hosts_list_and_a_warning(full, command):
    for file in (full.root.parent / "old").glob("node-*/node.toml"):
        set_values(file, {"secrets.revoked": ["0" * 12]})
    full.run(f"{command} --dir old")
    assert "clear-the-revocations.md" in full.output
    assert lists(full.directories.values()) == [{full.leaked}] * 3
