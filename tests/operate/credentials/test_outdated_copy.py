"""Two operators have a copy of the cluster directory each, and one has missed the other's change."""

import re
import shutil
import time
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import pytest

from tests.operate.credentials.hosts import NODES
from ticketing.common.inputs.client_file import read_admin_file
from ticketing.operate.api_client.client import AdminAccess
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.config.edit import set_values
from ticketing.operate.config.revision import read_revision, with_revision
from ticketing.operate.credentials.diagnosis import token_standing
from ticketing.operate.credentials.survey import OUTDATED
from ticketing.server.shell.state_dir import StateLock

pytestmark = pytest.mark.slow

ALL_HOSTS = {"a.example", "b.example", "c.example"}
REPLACE = "node replace --node 2 --host d.example --yes"
GROW = "resize --nodes 5 --host d.example --host e.example --yes"
REVOKE = "token remove leaked --yes"
CHANGES = (
    REVOKE,
    "token rotate --yes",
    "token rotate --kind admin --yes",
    "token rotate --kind peer",
    "token rotate --name leaked --yes",
    "token add --name team",
    "token update --name leaked --max-held 1",
    "cert rotate --ca --yes",
)
COMMANDS = (
    "token add --name reports",
    "token add",
    "token update --name billing --max-held 2",
    REPLACE,
    "token remove --disconnect --yes",
    "token rotate --yes",
    "token rotate --name billing --yes",
    "token remove billing --yes",
    "token rotate --finish",
    "cert rotate",
    "cert rotate --ca --yes",
    "config set limits.keys 500",
    GROW,
    "cert add-ca",
    "cert renew",
    "deploy monitoring",
    "config push",
)


@pytest.fixture
def hosts(make_hosts):
    hosts = make_hosts("ssh")
    hosts.run("token add --name billing")
    hosts.run("token add --name leaked")
    return hosts


def miss(hosts, *changes, code=0):
    """Make changes from another copy of the directory, and return that copy."""
    other = shutil.copytree(hosts.root, hosts.root.with_name(".other"))
    for change in changes:
        hosts.run(f"{change} --config {other}", code)
    return other


def in_force(hosts):
    return hosts.newest().fingerprints


def names(process):
    return {rights.name for rights in process.named.values()}


def doctor(hosts):
    replies = list(hosts._statuses(AdminAccess.of(read_admin_file(hosts.root / "admin.toml"))))
    found = token_standing(hosts.root, ClusterDirectory(hosts.root).nodes(), replies)
    return "\n".join(f"{each.level}: {each.problem!s}; {each.remedy!s}" for each in found)


def pairs():
    for row, change in enumerate(CHANGES):
        for column, command in enumerate(COMMANDS):
            sampled = column % len(CHANGES) == row
            yield pytest.param(change, command, marks=() if sampled else pytest.mark.exhaustive)


@pytest.mark.parametrize(("change", "command"), list(pairs()))
def test_command_changes_nothing_and_its_hint_leads_to_the_current_files(hosts, change, command):
    other = miss(hosts, change)
    current = in_force(hosts)
    hosts.run(command, None)
    if command in (REPLACE, GROW) and ("admin" in change or "--ca" in change):
        assert hosts.code in (7, 8, 9), "these commands begin with admin.toml"
    else:
        assert (hosts.code, OUTDATED in hosts.output) == (9, True)
        assert "`ticketing config pull`" in hosts.output
        hosts.refuses(command, 9)
    hosts.refuses("config pull", 2)  # Not confirmed.
    hosts.run("config pull --yes")
    assert (in_force(hosts), doctor(hosts)) == (current, "")
    assert [row["changed"] for row in hosts.run("config push")["nodes"]] == [[]] * 3
    for name in ("client.toml", "admin.toml", "ca/ca.pem", "tokens/billing/client.toml"):
        assert (hosts.root / name).read_bytes() == (other / name).read_bytes()
    shutil.copy(other / "ca/ca.key", hosts.root / "ca")
    hosts.run(command)


@pytest.mark.parametrize(
    ("change", "difference"),
    [
        (REVOKE, "the nodes do not accept its token leaked"),
        ("token add --name team", "it lacks their token team"),
        ("token update --name leaked --prefix a/", "it has other limits for leaked"),
        ("token rotate --kind peer", "the nodes do not accept its peer secret"),
        ("cert add-ca", "it lacks their CA"),
        ("token rotate --kind admin --yes", "its admin token does not work on node-1, node-2 and node-3"),
    ],
)
def test_refusal_and_doctor_say_what_differs(hosts, change, difference):
    miss(hosts, change)
    hosts.refuses("token remove billing --yes", 9)
    assert difference in hosts.output
    assert re.fullmatch(f"fault: {OUTDATED}: .*{difference}.*config pull`", doctor(hosts))


def test_month_old_copy_revokes_a_token_that_it_has_never_seen(hosts):
    rotations = (f"token rotate --kind {kind} --yes" for kind in ("admin", "client", "peer"))
    miss(hosts, *rotations, "cert rotate --ca --yes", REPLACE, "token add --name team", REVOKE)
    hosts.refuses("token remove team --yes", 9)
    hosts.run("config pull --yes")
    assert "no host has the key of the current CA" in hosts.output
    assert not list(hosts.root.glob("tokens/leaked/*"))
    hosts.run("token remove team --yes")
    assert [names(each) for each in hosts.running.values()] == [{"billing"}] * 3
    hosts.run("cert rotate --ca --yes")


def test_pull_follows_a_resize(hosts):
    miss(hosts, GROW, REVOKE)
    hosts.run("config pull --yes")
    assert [row["changed"] for row in hosts.run("config push")["nodes"]] == [[]] * 5


@pytest.mark.parametrize("reachable", [True, False])
def test_pull_does_not_take_old_tokens_from_a_host_that_missed_the_change(hosts, reachable):
    hosts.ssh_down = {"a.example"}
    miss(hosts, REVOKE, code=9)
    hosts.ssh_down = set() if reachable else {"a.example"}
    assert hosts.run("config pull --yes", 0 if reachable else 9)["skipped"] == ["node-1"] * (not reachable)
    hosts.ssh_down = set()
    hosts.run("token remove billing --yes")
    assert [names(each) for each in hosts.running.values()] == [set()] * 3


def test_pull_without_a_host_changes_nothing(hosts):
    hosts.ssh_down = ALL_HOSTS
    hosts.refuses("config pull --yes", 1)


@pytest.mark.parametrize("rotate", ["token rotate", "token rotate --name leaked", "cert rotate --ca"])
def test_finish_fails_for_a_rotation_that_another_copy_began(hosts, rotate):
    miss(hosts, rotate)
    hosts.run("config pull --yes")
    hosts.refuses(f"{rotate} --finish", 10)
    assert "finish it where it began" in hosts.output


@pytest.mark.parametrize("rotate", ["token rotate", "token rotate --name leaked", "cert rotate --ca"])
def test_own_paused_rotation_outlives_a_pull(hosts, rotate):
    hosts.run(rotate)
    miss(hosts, "token add --name team")
    hosts.run("config pull --yes")
    assert hosts.run(f"{rotate} --finish")["state"] == "done"


def test_pull_keeps_the_key_of_a_ca_that_another_copy_has_put_to_use(hosts):
    hosts.run("cert rotate --ca")
    miss(hosts, "cert rotate --ca --finish")
    hosts.run("config pull --yes")
    hosts.run("cert renew")


@pytest.mark.parametrize("standalone", [False, True])
def test_repeated_addition_does_not_pass_for_an_interrupted_one(make_hosts, standalone):
    hosts = make_hosts("ssh", nodes=1 if standalone else 3)
    hosts.run("token add --name leaked")
    miss(hosts, REVOKE)
    hosts.refuses("token add --name leaked", 9)
    hosts.refuses("config push", 9)


@pytest.mark.parametrize("command", [REPLACE, GROW, "config push", "token remove billing --yes"])
@pytest.mark.parametrize("edit", ["--files-only", "nothing answers"])
def test_own_later_change_does_not_hide_the_missed_one(hosts, edit, command):
    miss(hosts, REVOKE)
    running = hosts.running
    if edit == "--files-only":
        hosts.run("token add --name reports --files-only")
    else:
        hosts.running, hosts.ssh_down = {}, ALL_HOSTS
        hosts.run("token add --name reports", 9)
    hosts.running, hosts.ssh_down = running, set()
    hosts.refuses(command, 9)
    assert OUTDATED in hosts.output


def test_copies_stay_distinct_after_a_clock_was_ahead(hosts):
    next_year = SimpleNamespace(time_ns=lambda: time.time_ns() + 365 * 86_400 * 10**9)
    with mock.patch("ticketing.operate.config.credentials.revisions.time", next_year):
        hosts.run("token add --name early")
    miss(hosts, REVOKE)
    hosts.run("token add --name reports --files-only")
    hosts.refuses(REPLACE, 9)


@pytest.mark.parametrize("stopped", [(), NODES[1:], NODES])
def test_host_that_missed_the_same_change_does_not_vouch_for_the_copy(hosts, stopped):
    hosts.ssh_down.add("a.example")
    miss(hosts, REVOKE, code=9)
    hosts.ssh_down.clear()
    for name in stopped:
        del hosts.running[name]
    for command in ("token remove billing --yes", "config push --node 1"):
        hosts.refuses(command, 9)
        assert OUTDATED in hosts.output


def test_change_that_could_not_see_the_cluster_does_not_outrank_it(hosts):
    time.sleep(0.2)  # The other change must come later than the step of a blind one.
    hosts.ssh_down.add("a.example")
    miss(hosts, REVOKE, code=9)
    hosts.ssh_down = {"b.example", "c.example"}
    hosts.running = {"node-1": hosts.running["node-1"]}
    hosts.run("token remove billing --yes", 9)
    assert names(hosts.running["node-1"]) == {"leaked"}
    hosts.load("node-2")
    assert hosts.newest() is hosts.running["node-2"]


def test_force_says_what_it_revives(hosts):
    miss(hosts, REVOKE, "token add --name team", "cert add-ca")
    for option, accepted in (("--dry-run", "team"), ("", "leaked")):
        before = hosts.newest().revision
        hosts.run(f"config push --force {option}")
        for words in ("accept the token leaked", "refuse the token team", "refuse the CA"):
            assert words in hosts.output
        assert names(hosts.newest()) == {"billing", accepted}
    assert hosts.newest().revision > before
    assert "the revoked token leaked is still in" in doctor(hosts)


def test_restored_files_need_force(hosts):
    before = {file: file.read_bytes() for file in hosts.root.glob("node-*/*.toml")}
    hosts.run(REVOKE)
    for file, content in before.items():
        file.write_bytes(content)
    hosts.refuses("config push", 9)
    hosts.run("token add --name reports --files-only")
    hosts.refuses("config push", 9)


@pytest.mark.parametrize("has_history", [True, False])
def test_copy_that_is_ahead_delivers(hosts, has_history):
    hosts.run("token add --files-only")
    hosts.run(f"{REVOKE} --files-only")
    assert "still accepts the token leaked" in doctor(hosts)
    if not has_history:
        (hosts.root / "token-changes.json").unlink()
    set_values(hosts.root / "node-1/node.toml", {"log.level": "debug"})
    hosts.run("token add")
    assert (len(hosts.accepted()), names(hosts.newest())) == (3, {"billing"})


@pytest.mark.parametrize("mode", ["ssh", "manual"])
def test_edit_by_hand_is_a_change_of_this_copy(make_hosts, mode):
    hosts = make_hosts(mode)
    hosts.run("token add --name leaked --files-only")
    hosts.copy_by_hand()
    if mode == "ssh":
        hosts.run("config push")
    for name in NODES:
        (hosts.root / name / "node.tokens.toml").unlink()
    hosts.run("token remove leaked --yes", 0 if mode == "ssh" else 9)
    assert OUTDATED not in hosts.output


@pytest.mark.parametrize("change", ["token rotate --kind peer", "cert rotate --ca --yes"])
def test_change_by_1_10_is_noticed_although_it_kept_the_revision(hosts, change):
    def as_1_10(text):
        return with_revision(text, revision, digest[:12])

    revision, digest = read_revision((hosts.root / "node-1/node.toml").read_text())
    miss(hosts, change)
    for name in NODES:
        for file in (hosts.root / name / "node.toml", hosts.directories[name] / "node.toml"):
            file.write_text(as_1_10(file.read_text()))
        hosts.load(name)
    hosts.refuses("token remove billing --yes", 9)
    assert OUTDATED in hosts.output


@pytest.fixture
def without_ssh(make_hosts):
    hosts = make_hosts("manual")
    hosts.run("token add --name leaked --files-only")
    hosts.copy_by_hand()
    return hosts


@pytest.mark.parametrize("command", ["token add", "config set limits.keys 500", "token rotate", "cert renew"])
def test_without_ssh_the_hint_names_the_other_ways(without_ssh, command):
    without_ssh.copy_by_hand(miss(without_ssh, f"{REVOKE} --files-only"))
    without_ssh.refuses(command, 9)
    assert "get the current copy" in without_ssh.output
    assert ("--files-only" in without_ssh.output) == ("rotate" not in command)


def test_without_ssh_a_copy_with_an_old_admin_token_changes_nothing(without_ssh):
    hosts = without_ssh
    other = miss(hosts, "token add --kind admin --out new --files-only")
    set_values(other / "admin.toml", {"token": Path("new").read_text().strip()})
    hosts.run(f"token remove --old --kind admin --yes --files-only --dir {other}")
    hosts.copy_by_hand(other)
    hosts.refuses("token add --name reports", 9)


def test_files_only_declares_the_credentials_and_says_so(without_ssh):
    """A pipeline declares all its tokens in a fresh checkout, so it is outdated at every run."""
    hosts = without_ssh
    hosts.copy_by_hand(miss(hosts, f"{REVOKE} --files-only"))
    with mock.patch("ticketing.operate.credentials.reload.call", side_effect=AssertionError):
        assert hosts.run("token add --name shop --files-only")["nodes"] == []
    assert "that can bring removed credentials back" in hosts.output
    shutil.copytree(hosts.root / "node-1", hosts.directories["node-1"], dirs_exist_ok=True)
    hosts.load("node-1")
    assert names(hosts.newest()) == {"leaked", "shop"}


def test_stopped_node_that_runs_from_an_outdated_copy_does_not_bring_old_tokens(without_ssh):
    hosts = without_ssh
    time.sleep(0.2)  # The other change must come later than the step of a blind one.
    hosts.copy_by_hand(miss(hosts, f"{REVOKE} --files-only"))
    hosts.directories["node-3"] = hosts.root / "node-3"
    StateLock(hosts.root / "node-3/state").release()  # It has run there.
    hosts.running = {}
    hosts.run("token add --name shop")
    for name in NODES:
        hosts.load(name)
    assert names(hosts.newest()) == set()
