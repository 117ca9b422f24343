"""`node replace`."""

import shutil
from pathlib import Path

import pytest

from tests.operate.credentials.hosts import INTERRUPTED, NODES, trusts
from ticketing.common.inputs.client_file import read_admin_file, read_client_file
from ticketing.operate.api_client.errors import AdminError
from ticketing.operate.config.credentials.certificate_files import host_names
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.config.edit import set_values
from ticketing.operate.config.load import load_node
from ticketing.operate.config.node_list import moved_ssh_destination
from ticketing.operate.config.replacement import (
    adopt,
    default_folder,
    prepare,
    read_command,
    unfinished_changes,
    unfinished_replacements,
)
from ticketing.server.shell.state_dir import StateLock, read_state

REPLACE = "node replace --node 2 --yes"
MODULE = "ticketing.operate.membership"


def test_prepare_then_resume(hosts):
    prepared = Path(hosts.run(f"{REPLACE} --no-wait --reason disk")["folder"])
    command = read_command(prepared)
    assert command.command_id.endswith("@a")  # The domain's id.
    assert command.why == hosts.leader.announced["node-2"]["reason"] == "disk"
    assert [path.name for path in (prepared / "state").iterdir()] == ["replace.json"]
    assert {path.stat().st_mode & 0o777 for path in prepared.rglob("*.*")} == {0o600}
    assert hosts.run("node replace --node 2") == {"place": "node-2", "state": "done", "node_id": "4"}
    assert '"state": "announced"' in hosts.output
    assert hosts.leader.used == {command.command_id}
    assert (hosts.root / "node-2/state/record.json").exists()
    assert len(list(hosts.root.glob("former/node-2-*/state/permit.json"))) == 1


@pytest.mark.parametrize("options", ["", "--dir elsewhere"])
def test_move_updates_every_file_and_host(make_hosts, options):
    hosts = make_hosts("ssh")
    hosts.run("config push")
    hosts.ssh_down.add("b.example")
    prepared = Path(hosts.run(f"{REPLACE} --host d.example --no-wait {options}")["folder"])
    assert (prepared / ".gitignore").exists() == bool(options)  # The cluster directory has its own.
    hosts.leader.join()
    hosts.leader.voters["node-2"] |= {"node_id": "5", "command_id": ""}  # It has also restarted since.
    hosts.run(REPLACE)
    assert "d.example:5225" in read_client_file(hosts.root / "client.toml").addrs
    assert read_admin_file(hosts.root / "admin.toml").entries[1][1:3] == ("d.example:7225", "root@d.example")
    assert {load_node(hosts.directories[name]).settings.node.places[1].peer for name in NODES} == {
        "d.example:6225"
    }
    assert set(host_names(hosts.running["node-2"].certificate)) == {"b.example", "d.example"}
    assert [row["changed"] for row in hosts.run("config push")["nodes"]] == [[]] * 3


def test_a_resumed_move_warns_of_the_new_node_but_not_of_old_problems(hosts, monkeypatch):
    hosts.run(f"{REPLACE} --no-wait")
    monkeypatch.setattr("ticketing.operate.api_client.clocks.fails_chrony_check", lambda _: True)
    assert hosts.run(REPLACE)["state"] == "done"
    assert [f"{name} cannot lead" in hosts.output for name in NODES] == [False, True, False]


def test_new_host_is_checked_first(make_hosts):
    hosts = make_hosts("ssh")
    hosts.ssh_down.add("d.example")
    hosts.refuses(f"{REPLACE} --host d.example", 1)
    hosts.refuses(REPLACE, 1)  # The old host still has the node's state.
    assert not hosts.leader.announced


def test_start_next_to_the_running_node_changes_nothing(hosts):
    running = StateLock(hosts.root / "node-2/state")
    hosts.refuses(f"{REPLACE} --start", 1)
    running.release()
    assert not hosts.leader.announced


@pytest.mark.parametrize("options", ["", "--dir elsewhere"])
def test_unfinished_replacement_blocks_credential_changes(hosts, options):
    hosts.run(f"{REPLACE} --no-wait {options}")
    for command in (
        "token add",
        "token add --name new",
        "token remove --old --kind peer --yes",
        "token rotate",
        "cert add-ca",
        "cert rotate --ca",
    ):
        hosts.refuses(command, 9)
    hosts.run(f"{REPLACE} --undo", INTERRUPTED, kill_after=0)
    assert hosts.run(f"{REPLACE} --undo")["state"] == "undone"
    hosts.run("token add")


def test_resuming_a_stale_directory_does_not_revive_credentials(hosts):
    """Earlier versions allowed rotations while a prepared directory existed."""
    prepared = Path(hosts.run(f"{REPLACE} --no-wait")["folder"])
    prepared.rename("hidden")
    (hosts.root / "operations.json").unlink()
    for command in (
        "token rotate",
        "token rotate --kind peer",
        "token rotate --kind admin",
        "cert rotate --ca",
    ):
        hosts.run(f"{command} --yes")
    Path("hidden").rename(prepared)
    hosts.run(REPLACE)
    old, new = hosts.running["node-1"], hosts.running["node-2"]
    assert hosts.retired == [hosts.root / "node-2"]
    assert (new.secrets, new.cas) == (old.secrets, old.cas)
    assert trusts(old.cas, new.certificate)


def test_restart_of_the_old_node_is_not_mistaken_for_the_replacement(hosts):
    get = hosts.leader.get

    def new_leader_after_a_restart(path, within_s):
        if hosts.leader.polls == 3:
            hosts.leader.get, hosts.leader.announced = get, {}
            hosts.leader.voters["node-2"]["node_id"] = "9"
        return get(path, within_s)

    hosts.leader.get = new_leader_after_a_restart
    assert hosts.run(REPLACE)["node_id"] == "4"


def test_wait_ends_if_the_leader_does_not_keep_the_announcement(hosts):
    hosts.leader.request = lambda *_: None  # A cached response, after someone else has undone the command.
    hosts.run(REPLACE, 1)


def test_completed_replacement_cannot_be_undone(make_hosts):
    hosts = make_hosts("ssh")
    hosts.run(f"{REPLACE} --host d.example --no-wait")
    hosts.leader.join()
    hosts.refuses(f"{REPLACE} --undo", 1)


def test_refusals_leave_nothing_behind(hosts):
    hosts.refuses("node replace --node 2", 2)  # Not confirmed.
    for options in ("--host 0.0.0.0", "--host a:1", "--host d.example", "--dir ticketing-cluster/ca"):
        hosts.refuses(f"{REPLACE} {options}", 2)
    hosts.leader.error = AdminError("no_replace", "node-3 is not responding")
    hosts.refuses(REPLACE, 1)
    (hosts.root / "ca/ca.key").unlink()
    hosts.refuses(REPLACE, 2)
    shutil.rmtree(hosts.root / "node-2")
    hosts.refuses(REPLACE, 2)


def test_exit_of_the_new_process_is_reported_with_its_log(hosts, monkeypatch):
    pids = []

    def start(directory):
        (directory / "node.log").write_text("disk on fire\n")
        pids.append(7)

    monkeypatch.setattr(f"{MODULE}.hosts.start_detached", start)
    monkeypatch.setattr(f"{MODULE}.driver.node_pid", lambda _: pids.pop() if pids else None)
    hosts.run(f"{REPLACE} --start", 1)
    assert "disk on fire" in hosts.output


def test_secret_files_are_copied(hosts):
    (hosts.root / "tokens").write_text(hosts.token())
    set_values(
        hosts.root / "node-2/node.toml",
        {"secrets.client_tokens": [], "secrets.client_tokens_file": "../tokens"},
    )
    hosts.run(REPLACE)
    assert hosts.accepted() == ((hosts.root / "node-2/tokens").read_text(),)


def test_repeated_replacements_keep_each_old_directory(hosts):
    home = hosts.root / "node-2"
    (home / "mark").write_text("0")
    for number, running in enumerate((True, True, False, True), start=1):
        target = default_folder(hosts.root, "node-2")
        source = load_node(home)
        prepare(hosts.root, source, source.settings.node.node_list, "node-2", target)
        assert default_folder(hosts.root, "node-2") == target
        (target / "mark").write_text(str(number))
        former = adopt(hosts.root, "node-2", target, running=running)
        assert [int((path / "mark").read_text()) for path in (former, home)] == [number - 1, number]
        assert not unfinished_replacements(ClusterDirectory(hosts.root))


@pytest.mark.parametrize(
    ("old", "new"), [("b", "d"), ("me@b", "me@d"), ("ssh://me@[::1]:2222", "ssh://me@d:2222")]
)
def test_moved_node_keeps_its_ssh_user_and_port(old, new):
    assert moved_ssh_destination(old, "d") == new


def own_generation(directory):
    return load_node(directory).spec.generation


@pytest.mark.parametrize("mode", ["local", "ssh"])
def test_old_installation_keeps_a_lower_generation(make_hosts, mode):
    hosts = make_hosts(mode)
    hosts.run(REPLACE + " --host d.example" * (mode == "ssh"))
    old = [*hosts.root.glob("former/*"), *hosts.remote.glob("b.example/*")]
    assert set(map(own_generation, old)) == {0}
    for name in NODES:
        hosts.load(name)
        assert hosts.running[name].nodes == hosts.leader.nodes
    assert hosts.leader.nodes.retires("node-2", 0, 0)


@pytest.mark.parametrize("undo", [False, True])
def test_second_host_outranks_the_first(make_hosts, undo):
    hosts = make_hosts("ssh")
    hosts.run(f"{REPLACE} --host d.example --no-wait")
    hosts.ssh_down.add("typo.example")
    hosts.refuses(f"{REPLACE} --host typo.example", 1)
    if undo:
        hosts.run(f"{REPLACE} --undo")
        assert hosts.leader.nodes.retires("node-2", 1, 0)
    hosts.run(f"{REPLACE} --host e.example")
    b, d, e = (own_generation(hosts.remote / f"{host}.example/node-2") for host in "bde")
    assert b < d < e == hosts.leader.nodes.find("node-2").generation


def test_host_of_an_undone_replacement_can_be_used_again(pushed):
    pushed.run(f"{REPLACE} --host d.example --no-wait")
    pushed.run(f"{REPLACE} --undo")
    assert pushed.run(f"{REPLACE} --host d.example")["state"] == "done"


def test_push_spares_the_host_of_a_replacement_at_the_same_address(pushed):
    shutil.rmtree(pushed.directories["node-2"])
    del pushed.running["node-2"]
    pushed.run(f"{REPLACE} --no-wait")
    assert pushed.run("config push", 9)["skipped"] == ["node-2"]
    assert own_generation(pushed.remote / "b.example/node-2") > 0


def test_outdated_copy_of_the_directory_adopts_the_newer_list(pushed):
    shutil.copytree(pushed.root, "backup")
    pushed.run(f"{REPLACE} --host d.example")
    pushed.run("node replace --node 3 --host e.example --yes --config backup")
    assert read_client_file(Path("backup/client.toml")).addrs == tuple(
        f"{host}.example:5225" for host in "ade"
    )


def test_copy_with_revoked_credentials_is_refused(pushed):
    shutil.copytree(pushed.root, "backup")
    pushed.run(f"{REPLACE} --host d.example")
    pushed.run("token rotate --kind peer --yes")
    for command in ("node replace --node 3 --host e.example", "resize --nodes 5 --host e.example,f.example"):
        pushed.refuses(f"{command} --yes --config backup", 9)


@pytest.fixture
def pushed(make_hosts):
    hosts = make_hosts("ssh")
    hosts.run("config push")
    return hosts


def destroy(hosts, name):
    hosts.leader.lose_majority()
    del hosts.running[name]
    hosts.ssh_down.add(hosts.directories[name].parent.name)


def test_without_a_majority_the_operator_must_ask_for_a_new_domain(pushed):
    hosts = pushed
    destroy(hosts, "node-2")
    hosts.refuses(f"{REPLACE} --host d.example", 7)
    assert "add --form" in hosts.output
    hosts.refuses("node replace --node 2 --host d.example --form", 2)  # Not confirmed.
    hosts.run(f"{REPLACE} --host d.example --form --no-wait")
    hosts.refuses(f"{REPLACE} --undo", 1)


def test_form_is_not_advised_while_a_majority_counts_down(pushed, monkeypatch):
    def counting_down(name, status=pushed.leader.status):
        body = status(name)
        body["membership"]["majority"] = {"recovers_in_s": 20}
        return body

    destroy(pushed, "node-2")
    monkeypatch.setattr(pushed.leader, "status", counting_down)
    pushed.refuses(f"{REPLACE} --host d.example", 7)
    assert "follow the countdown" in pushed.output
    assert "--form" not in pushed.output


@pytest.mark.parametrize("reachable", [True, False])
def test_form_keeps_the_old_host_from_recovering_with_a_majority(pushed, reachable):
    for name in NODES:
        set_values(
            pushed.root / name / "node.toml",
            {"cluster.auto_recover": True, "cluster.recover_with": "majority"},
        )
    state = pushed.directories["node-2"] / "state"
    state.mkdir(exist_ok=True)
    (state / "record.json").write_text('{"domain": "a", "first_token": "1"}')
    destroy(pushed, "node-2")
    if reachable:
        pushed.ssh_down.clear()
    pushed.run(f"{REPLACE} --host d.example --form --no-wait")
    assert ("erase it before" in pushed.output) != reachable
    assert ("if it still runs, stop it" in pushed.output) == reachable
    assert not reachable or read_state(state).stored_nodes.retires("node-2", 0, 0)


def assert_recovered(hosts):
    assert not hosts.leader.lost
    assert hosts.leader.nodes.find("node-2").client == "d.example:5225"
    assert {process.nodes for process in hosts.running.values()} == {hosts.leader.nodes}
    assert not unfinished_changes(ClusterDirectory(hosts.root))
    assert [row["changed"] for row in hosts.run("config push")["nodes"]] == [[]] * 3


@pytest.mark.parametrize("kill_after", [0, 1, 4, 9, 14])
def test_recovery_resumes_after_an_interruption(pushed, kill_after):
    hosts, command = pushed, f"{REPLACE} --host d.example --form"
    destroy(hosts, "node-2")
    hosts.run(command, INTERRUPTED, kill_after=kill_after)
    assert hosts.run(command)["state"] == "done"
    assert_recovered(hosts)


def test_status_leads_back_to_an_interrupted_recovery(pushed):
    destroy(pushed, "node-2")
    pushed.run("status", 7)
    assert "unfinished" not in pushed.output
    pushed.run(f"{REPLACE} --host d.example --form --no-wait")
    pushed.run("status", 7)
    assert "the node-2 replacement is unfinished" in pushed.output
    assert "resume it with `ticketing node replace --node node-2`" in pushed.output
    pushed.run("node replace --node node-2 --yes")
    assert "ssh root@d.example systemctl enable --now ticketing@node-2" in pushed.output
    assert_recovered(pushed)


def test_status_in_an_outage_does_not_need_a_readable_cluster_directory(pushed):
    destroy(pushed, "node-2")
    pushed.run(f"{REPLACE} --host d.example --form --no-wait")
    (pushed.root / "former/loop").symlink_to("loop")
    (pushed.root / "replacements/node-1-1").mkdir(parents=True)  # Its number is compared with former/.
    assert pushed.run("status", 7)["nodes"]
    (pushed.root / "operations.json").write_bytes(b'{"\xff')
    assert pushed.run("status", 7)["nodes"]


def test_second_host_takes_over_a_recovery(pushed):
    destroy(pushed, "node-2")
    pushed.run(f"{REPLACE} --host dead.example --form --no-wait")
    dead = load_node(pushed.remote / "dead.example/node-2")
    pushed.retired.append(dead.file.parent)
    pushed.run(f"{REPLACE} --host d.example")
    assert_recovered(pushed)
    assert pushed.leader.nodes.retires("node-2", dead.spec.generation, dead.settings.node.generation)


def test_recovery_cancels_a_resize_that_did_not_commit(pushed):
    hosts = pushed
    hosts.run("resize --nodes 5 --host e.example,f.example --yes --no-wait")
    destroy(hosts, "node-2")
    hosts.run(f"{REPLACE} --host d.example --form")
    assert_recovered(hosts)
    assert hosts.leader.nodes.retires("node-4", own_generation(hosts.remote / "e.example/node-4"), 0)
