"""Two operators have a copy of the cluster directory each, and one has missed the other's change."""

import shutil
import time
from itertools import count
from types import SimpleNamespace
from unittest import mock

import pytest

from tests.operate.credentials.hosts import INTERRUPTED, NODES
from ticketing.admin.client import AdminAccess
from ticketing.admin.errors import AdminError, NameNotResolvedError
from ticketing.config.credentials.standing import GET_CURRENT_COPY
from ticketing.config.directory.cluster import ClusterDirectory
from ticketing.config.load import load_node
from ticketing.deploy.kubernetes import CHART_VALUES
from ticketing.inputs.client_file import read_admin_file
from ticketing.operate.credentials import reload
from ticketing.operate.credentials.removal import remove_name
from ticketing.operate.diagnostics.token_standing import token_standing
from ticketing.operate.remote import ssh
from ticketing.server.state_dir import StateLock

pytestmark = pytest.mark.slow

BEHIND = "this directory is out of date"
REPLACE = "node replace --node 2 --host d.example --yes"
GROW = "resize --nodes 5 --host d.example --host e.example --yes"
REVOKE = "token remove leaked --disconnect --yes"
CHANGES = (
    REVOKE,
    "token rotate --yes",
    "token rotate --kind admin --yes",
    "token rotate --kind peer",
    "token rotate --name leaked --yes",
    "token add --name team",
    "token update --name leaked --max-held 1",
)
COMMANDS = (
    "token add --name reports",
    "token add",
    "token update --name billing --max-held 2",
    "token remove billing --yes",
    "token remove --disconnect --yes",
    "token rotate --yes",
    "token rotate --name billing --yes",
    "cert rotate",
    "cert rotate --ca --yes",
    "config set limits.keys 500",
    "config push",
)


@pytest.fixture
def hosts(make_hosts):
    hosts = make_hosts("ssh")
    hosts.run("token add --name billing")
    hosts.run("token add --name leaked")
    return hosts


def miss(hosts, change, code=0):
    """Make a change from another copy of the directory, and return that copy."""
    other = shutil.copytree(hosts.root, hosts.root.with_name(".other"))
    hosts.run(f"{change} --dir {other}", code)
    return other


def in_force(hosts):
    return hosts.newest().secrets, hosts.newest().named


def names(process):
    return {rights.name for rights in process.named.values()}


def doctor(hosts):
    replies = list(hosts._statuses(AdminAccess.of(read_admin_file(hosts.root / "admin.toml"))))
    found = token_standing(hosts.root, ClusterDirectory(hosts.root).nodes(), replies)
    return "\n".join(f"{each.problem!s}; {each.remedy!s}" for each in found)


def take_files_from_hosts(hosts):
    key = (hosts.root / "ca/ca.key").rename("ca.key")
    shutil.rmtree(hosts.root)
    (hosts.root / "ca").mkdir(parents=True)
    key.rename(hosts.root / "ca/ca.key")
    for name, directory in hosts.directories.items():
        shutil.copytree(directory, hosts.root / name, ignore=shutil.ignore_patterns("state"))
    hosts.run("config rebuild --ssh-user root")
    hosts.run("config push")


def forget_revisions(hosts):
    """Leave the directory as 1.8 writes it."""
    (hosts.root / "token-changes.json").unlink()


def pairs():
    for row, change in enumerate(CHANGES):
        for column, command in enumerate(COMMANDS):
            sampled = column % len(CHANGES) == row
            yield pytest.param(change, command, marks=() if sampled else pytest.mark.exhaustive)


@pytest.mark.parametrize(("change", "command"), list(pairs()))
def test_hints_lead_to_the_current_files(hosts, change, command):
    miss(hosts, change)
    current = in_force(hosts)
    assert GET_CURRENT_COPY in doctor(hosts)
    hosts.run(command, None)
    if "`ticketing config push`" in hosts.output:
        hosts.run("config push", 9)
    assert GET_CURRENT_COPY in hosts.output
    assert "config push --force`" not in hosts.output
    take_files_from_hosts(hosts)
    assert in_force(hosts) == current
    hosts.run(command)


@pytest.mark.parametrize(
    ("stamped", "command"), [("online", REPLACE), ("offline", GROW), ("by 1.8", REPLACE)]
)
def test_new_node_does_not_bring_old_tokens(hosts, stamped, command):
    miss(hosts, "token rotate --yes")
    current, running = in_force(hosts), hosts.running
    if stamped != "online":
        hosts.running, hosts.ssh_down = {}, {"a.example", "b.example", "c.example"}
    hosts.run("token add --name reports", 9)
    hosts.running, hosts.ssh_down = running, set()
    if stamped == "by 1.8":
        forget_revisions(hosts)
    hosts.run(command)
    assert BEHIND in hosts.output
    assert in_force(hosts) == current
    take_files_from_hosts(hosts)
    assert [(each.secrets, each.named) for each in hosts.running.values()] == [current] * len(hosts.running)


def test_copies_stay_distinct_after_a_clock_was_ahead(hosts):
    next_year = SimpleNamespace(time_ns=lambda: time.time_ns() + 365 * 86_400 * 10**9)
    with mock.patch("ticketing.config.credentials.revisions.time", next_year):
        hosts.run("token add --name early")
    miss(hosts, REVOKE)
    current = in_force(hosts)
    hosts.run("token add --name reports", 9)
    hosts.run("token add --name team", 9)
    hosts.run(REPLACE)
    assert in_force(hosts) == current
    assert BEHIND in hosts.output


def test_current_copy_repairs_a_node_from_an_outdated_one(hosts):
    other = miss(hosts, REVOKE)
    hosts.run(REPLACE)
    assert "give client.toml" not in hosts.output
    hosts.run(f"config push --dir {other}", 9)
    assert "if the local ones are right" in hosts.output
    hosts.run(f"config push --force --dir {other}")
    assert [names(each) for each in hosts.running.values()] == [{"billing"}] * 3


@pytest.mark.parametrize("stopped", [(), NODES[:1], NODES])
def test_host_that_missed_the_same_change_does_not_spread_old_tokens(hosts, stopped):
    hosts.ssh_down.add("a.example")
    miss(hosts, REVOKE, 9)
    hosts.ssh_down.clear()
    for name in stopped:
        del hosts.running[name]
    hosts.run("token remove billing --yes", 9)
    assert BEHIND in hosts.output
    for name in stopped:
        hosts.load(name)
    assert names(hosts.running["node-1"]) == {"leaked"}  # The check did not hold the revocation back.
    assert names(hosts.newest()) == {"billing"}
    hosts.run("config push --node 1")
    assert names(hosts.newest()) == {"billing"}


def test_refused_revocation_claims_no_success(hosts):
    miss(hosts, "token add --name team")
    cluster = ClusterDirectory(hosts.root)
    with cluster.lock():
        result = remove_name(cluster, "leaked", disconnect=False, yes=True)
    assert result.code == 9
    assert "may still work on every node" in result.text[0]


def test_force_says_what_it_revives(hosts):
    other = miss(hosts, REVOKE)
    hosts.run(f"token add --name team --dir {other}")
    for option, accepted in (("--dry-run", "team"), ("", "leaked")):
        hosts.run(f"config push --force {option}")
        assert "accept the token leaked" in hosts.output
        assert "refuse the token team" in hosts.output
        assert names(hosts.newest()) == {"billing", accepted}
    assert doctor(hosts) == ""


@pytest.fixture
def outdated_without_ssh(make_hosts):
    hosts = make_hosts("manual")
    other = miss(hosts, "token add --name team")
    for name in NODES:
        shutil.copytree(other / name, hosts.directories[name], dirs_exist_ok=True)
    return hosts


@pytest.mark.parametrize("command", ["token add", "config set limits.keys 500", "token rotate"])
def test_without_ssh_a_command_warns(outdated_without_ssh, command):
    outdated_without_ssh.run(command, 9 if "rotate" in command else 0)
    assert BEHIND in outdated_without_ssh.output


def test_files_that_a_pipeline_copies_outrank_a_node_that_is_down(outdated_without_ssh):
    """The pipeline declares all its tokens in a fresh checkout, so it is behind at every run."""
    hosts = outdated_without_ssh
    hosts.run("token add --name shop")
    for name in NODES[:2]:
        shutil.copytree(hosts.root / name, hosts.directories[name], dirs_exist_ok=True)
        hosts.load(name)
    assert names(hosts.newest()) == {"shop"}


def test_node_that_runs_from_an_outdated_copy_does_not_bring_old_tokens(outdated_without_ssh):
    hosts = outdated_without_ssh
    hosts.directories["node-3"] = hosts.root / "node-3"
    StateLock(hosts.root / "node-3/state").release()  # It has run there, and is down.
    del hosts.running["node-3"]
    hosts.run("token add --name shop")
    hosts.load("node-3")
    assert names(hosts.newest()) == {"team"}


def test_new_node_gets_a_lower_revision_without_ssh(outdated_without_ssh):
    hosts = outdated_without_ssh
    hosts.run("token add --name shop")
    hosts.run(f"{REPLACE} --no-wait")
    assert BEHIND in hosts.output
    (prepared,) = hosts.root.glob("replacements/*/node.toml")
    assert load_node(prepared).settings.node.token_revision < hosts.newest().revision


@pytest.mark.parametrize("has_history", [True, False])
def test_own_unpushed_changes_are_not_outdated(hosts, has_history):
    hosts.run("token add")
    assert "this directory has newer tokens" in doctor(hosts)
    if not has_history:
        forget_revisions(hosts)
    hosts.run("token add")
    assert BEHIND not in hosts.output + doctor(hosts)
    hosts.run("config push --node 2")
    assert len(hosts.newest().secrets["client"]) == 3


def test_operator_can_revert_own_change(hosts):
    before = {file: file.read_bytes() for file in hosts.root.glob("node-*/*.toml")}
    hosts.run("token add --name team")
    forget_revisions(hosts)
    for file, content in before.items():
        file.write_bytes(content)
    hosts.run("config push")
    assert BEHIND not in hosts.output
    assert names(hosts.newest()) == {"billing", "leaked"}


@pytest.mark.parametrize("dead", ["a", "b", "c"])
def test_revocation_waits_for_a_dead_host_only_in_its_turn(hosts, monkeypatch, dead):
    asked = []

    def call(access, address, method, path, body):
        asked.append((address[0], path))
        return hosts._call(access, address, method, path, body)

    def inspect(target, *arguments):
        asked.append((target.destination.removeprefix("root@")[0], "ssh"))
        return hosts._inspect(target, *arguments)

    monkeypatch.setattr(reload, "call", call)
    monkeypatch.setattr(ssh, "inspect", inspect)
    monkeypatch.setattr("ticketing.operate.credentials.survey.SILENT_S", 0)
    del hosts.running[NODES["abc".index(dead)]]
    hosts.ssh_down.add(f"{dead}.example")
    hosts.run("token remove leaked --yes", 9)
    assert asked == [(host, what) for host in "abc" for what in ("/v1/status", "ssh", "/v1/reload")]


def test_revocation_on_an_outdated_node_does_not_wait_for_a_dead_host(hosts, monkeypatch):
    hosts.ssh_down = {"a.example"}
    hosts.run("token add --name team", 9)
    hosts.ssh_down = {"b.example"}
    del hosts.running["node-2"]
    accepted_during_wait = set()

    def call(access, address, method, path, body):
        if address.startswith("b.example"):
            accepted_during_wait.update(*map(names, hosts.running.values()))
        return hosts._call(access, address, method, path, body) | {"links": {"missing": ["node-2"]}}

    monkeypatch.setattr(reload, "call", call)
    hosts.run("token remove leaked --yes", 9)
    assert accepted_during_wait == {"billing", "team"}


def test_revocation_through_a_jump_host_does_not_wait_for_later_hosts(hosts, monkeypatch):
    revoked_on_first_host = []

    def inspect(target, *arguments):
        tokens = hosts.directories["node-1"] / "node.tokens.toml"
        revoked_on_first_host.append("leaked" not in tokens.read_text())
        return hosts._inspect(target, *arguments)

    monkeypatch.setattr(reload, "call", mock.Mock(side_effect=NameNotResolvedError("unreachable", "unknown")))
    monkeypatch.setattr(ssh, "inspect", inspect)
    hosts.run("token remove leaked --yes")
    assert revoked_on_first_host == [False, True, True]


def test_finished_removal_succeeds_although_the_secret_cannot_be_stored_again(make_hosts, monkeypatch):
    hosts = make_hosts("local")
    hosts.run("token add --name leaked")
    publish = mock.Mock(side_effect=[True, AdminError("kubernetes", "cannot reach the Kubernetes API")])
    monkeypatch.setenv(CHART_VALUES, "{}")
    monkeypatch.setattr("ticketing.deploy.kubernetes.store.publish", publish)
    assert list(hosts.run("token remove leaked --yes"))[:4] == ["kind", "name", "fingerprints", "changed"]
    assert "cannot reach the Kubernetes API" in hosts.output
    assert names(hosts.newest()) == set()


@pytest.mark.parametrize("selector", ["leaked", "--name leaked", "--old", "{old}"])
def test_failed_removal_is_finished_by_a_repeat(hosts, selector):
    old = hosts.running["node-1"].fingerprints["client_tokens"][0]
    if "leaked" not in selector:
        hosts.run("token rotate")
    command, before = f"token remove {selector.format(old=old)} --disconnect --yes", in_force(hosts)
    hosts.ssh_down = {"a.example", "b.example", "c.example"}
    first = hosts.run(command, 9)
    hosts.run("token list")
    assert "is unfinished" in hosts.output
    hosts.ssh_down.clear()
    assert hosts.run(command)["fingerprints"] == first["fingerprints"]
    assert all((each.secrets, each.named) != before for each in hosts.running.values())
    hosts.refuses(command, 10 if selector == "--old" else 2)


@pytest.mark.parametrize(("delivery", "selector"), [("ssh", "--old"), ("manual", "leaked")])
def test_repeat_that_delivers_nothing_leaves_the_removal_unfinished(make_hosts, delivery, selector):
    hosts = make_hosts(delivery)
    hosts.run("token rotate" if selector == "--old" else "token add --name leaked")
    if delivery == "manual":
        for name in NODES:
            shutil.copytree(hosts.root / name, hosts.directories[name], dirs_exist_ok=True)
    hosts.ssh_down = {"a.example", "b.example", "c.example"}
    hosts.run(f"token remove {selector} --disconnect --yes", 9)
    hosts.run(f"token remove {selector} --yes")
    hosts.run("token list")
    assert "is unfinished" in hosts.output


def test_removal_can_be_interrupted_at_every_step(hosts):
    for step in count():
        hosts.run(REVOKE, None, kill_after=step)
        if hosts.code != INTERRUPTED:
            break
        hosts.run(REVOKE, None)
        assert [names(each) for each in hosts.running.values()] == [{"billing"}] * 3, step
        hosts.run("token add --name leaked")
    assert step > len(NODES)
