"""`finish-upgrade` over SSH, with the real node logic. tests/processes/procedures has the cases with older releases."""

import shutil

import pytest

from tests.operate.settings.supervised import serving
from tests.support.cluster import as_if_upgraded
from tests.support.sampling import sample
from ticketing.common.units import SECOND
from ticketing.operate.api_client.client import Reply
from ticketing.operate.api_client.health import cluster_health
from ticketing.operate.config.edit import set_values
from ticketing.operate.config.identity import id_in
from ticketing.operate.config.load import load_node
from ticketing.server.admin.status_json import status_json

pytestmark = pytest.mark.slow

FINISH = "finish-upgrade --yes"
FINISHED = [(3, 3)] * 3


@pytest.fixture
def site(tmp_path):
    with serving(tmp_path, prepare=as_if_upgraded) as site:
        assert site.acquire(b"held", 200) == "G"
        yield site


def versions(site):
    """Each node's version in force, and that of the file which it has loaded."""
    site.world.run(SECOND)
    statuses = (host.up.status() for host in site.running())
    return [(status.cluster_version, status.configured_cluster_version) for status in statuses]


def ids(site):
    return {host.up.status().cluster_id for host in site.running()}


def files(site):
    return {file: file.read_bytes() for file in site.root.parent.rglob("node.toml")}


def doctor_says(site):
    replies = [
        Reply(host.spec.name, host.spec.admin, status_json(host.up.status())) for host in site.running()
    ]
    health = cluster_health(replies)
    assert health.faults == health.warnings == []
    return [str(each.message) for each in health.details if each.code == "versions" and each.level != "ok"]


def test_the_command_asks_once_and_needs_no_restart(site):
    before, processes = files(site), [host.node for host in site.running()]
    (notice,) = doctor_says(site)
    assert notice.endswith("once you will not roll back to 2.0, run `ticketing finish-upgrade`")
    code, said = site.told("finish-upgrade")
    assert (code, "cannot return to 2.0" in said, files(site)) == (2, True, before)
    assert site.told(FINISH)[0] == 0
    assert (versions(site), doctor_says(site)) == (FINISHED, [])
    assert ([host.node for host in site.running()], site.holds(b"held")) == (processes, True)
    assert site.told("finish-upgrade")[0] == 0


def test_a_cluster_that_2_0_has_finished_gets_an_id_on_its_nodes_and_in_admin_toml(tmp_path):
    with serving(tmp_path, prepare=lambda root: as_if_upgraded(root, 2)) as site:
        (notice,) = doctor_says(site)
        assert ("has no ID" in notice, "weights" in notice) == (True, False)
        client_file = (site.root / "client.toml").read_bytes()
        code, said = site.told(FINISH)
        assert (code, versions(site), "ticketing config add-id" in said) == (0, FINISHED, True)
        assert ids(site) == {id_in(site.root / "admin.toml")} != {""}
        assert (site.root / "client.toml").read_bytes() == client_file


def test_a_copy_with_another_peer_secret_takes_the_id_of_the_running_nodes(site, tmp_path):
    clone = shutil.copytree(site.root, tmp_path / "clone")
    for file in clone.glob("*/node.toml"):
        set_values(file, {"secrets.peer_secrets": ["another secret of the peers"]})
    assert site.told(FINISH)[0] == 0
    assert site.told(FINISH, f"--files-only --config {clone}")[0] == 0
    assert {id_in(file) for file in clone.glob("*/node.toml")} == ids(site)


def test_a_copy_that_has_missed_a_move_derives_the_same_id(site, tmp_path):
    clone = shutil.copytree(site.root, tmp_path / "clone")
    for file in clone.glob("*/node.toml"):
        set_values(file, {"cluster.nodes[3].client": "former:5225"})
    for file in (*site.root.glob("*/node.toml"), *site.remote.rglob("node.toml")):
        set_values(file, {"cluster.generation": 1})
    for host in site.running():
        host.reload()
    for root in (site.root, clone):
        assert site.told(FINISH, f"--files-only --config {root}")[0] == 0
    assert id_in(clone / "admin.toml") == id_in(site.root / "admin.toml") != ""


def test_a_silent_node_stops_the_command_before_any_change(site):
    before = files(site)
    site.kill("c")
    code, said = site.told(FINISH)
    assert (code, "no answer from node-3" in said, files(site)) == (9, True, before)


def test_files_only_names_the_unchecked_node_and_delivers_nothing(site):
    site.kill("c")
    code, said = site.told("finish-upgrade --files-only")
    assert (code, "cannot reach node-3" in said) == (2, True)
    code, said = site.told(FINISH, "--files-only")
    assert (code, "cannot reach node-3" in said, "runs 3.0 or later" in said) == (0, True, True)
    assert versions(site) == [(1, 1)] * 2
    assert {load_node(file).settings.node.cluster_version for file in site.root.glob("*/node.toml")} == {3}


def test_a_node_that_fails_after_the_check_fails_the_command_until_it_has_the_file(site):
    site.on_point = lambda label: site.kill("c") if label == "push to a" else None
    code, said = site.told(FINISH)
    assert (code, "not finished on node-3" in said, "run this command again" in said) == (9, True, True)
    site.on_point = lambda label: None
    site.dead.clear()
    site.boot("c")
    site.world.run(10 * SECOND)
    assert versions(site) == [(3, 3), (3, 3), (3, 1)]
    assert "node.toml on node-3 lacks cluster version 3" in doctor_says(site)[0]
    assert (site.told("finish-upgrade")[0], versions(site)) == (0, FINISHED)


@pytest.mark.parametrize("last", sample(range(1, 10), [2, 4, 5]))
def test_an_interrupted_command_can_be_run_again(site, last):
    """It writes three files, and then pushes and reloads each. Its other steps write only its own records."""
    labels = []

    def interrupt(label):
        if "node.toml" in label or label.startswith(("push", "POST")):
            labels.append(label)
            site.interrupted = len(labels) >= last

    site.on_point = interrupt
    assert site.told(FINISH)[0] == 130
    site.on_point, site.interrupted = lambda label: None, False
    assert [in_force for in_force, _ in versions(site)] == [1 if last < 5 else 3] * 3
    assert (site.told(FINISH)[0], versions(site), site.holds(b"held")) == (0, FINISHED, True)
    assert ids(site) == {id_in(site.root / "admin.toml")}


def test_an_older_copy_of_the_directory_cannot_undo_it(site, tmp_path):
    old = shutil.copytree(site.root, tmp_path / "old")
    assert site.told(FINISH)[0] == 0
    for command in ("config push", "config set limits.keys 5000", "token rotate --kind peer"):
        code, said = site.told(command, f"--config {old}")
        assert (code, "ticketing config pull" in said, versions(site)) == (9, True, FINISHED)
    assert {id_in(file) for file in site.remote.rglob("node.toml")} == ids(site)
    pulled = shutil.copytree(old, tmp_path / "pulled")
    assert site.told(f"config pull --yes --config {pulled}")[0] == 0
    assert load_node(pulled / "node-2").settings.node.cluster_version == 3


@pytest.mark.parametrize("command", ["config push --force", "node replace --node 2 --host d --yes --no-wait"])
def test_an_older_copy_sends_no_files_until_it_is_finished_too(site, tmp_path, command):
    old = shutil.copytree(site.root, tmp_path / "old")
    assert site.told(FINISH)[0] == 0
    before = files(site)
    code, said = site.told(command, f"--config {old}")
    assert (code, "finish-upgrade --files-only" in said, files(site)) == (9, True, before)
    assert site.told(f"finish-upgrade --files-only --config {old}")[0] == 0
    assert site.told(command, f"--config {old}")[0] == 0
    on_hosts = [load_node(file).settings.node for file in site.remote.rglob("node.toml")]
    assert {(each.cluster_version, each.cluster_id) for each in on_hosts} == {(3, *ids(site))}


def test_the_command_repairs_older_files_that_were_copied_by_hand(site):
    before = files(site)
    assert site.told(FINISH)[0] == 0
    first = ids(site)
    for file, content in before.items():
        file.write_bytes(content)
    for host in site.running():
        host.reload()
    assert versions(site) == [(3, 1)] * 3
    assert "lacks cluster version 3" in doctor_says(site)[0]
    assert (site.told("finish-upgrade")[0], versions(site), ids(site)) == (0, FINISHED, first)


@pytest.mark.parametrize("finished", [False, True])
def test_a_new_node_gets_the_version_of_the_others(site, finished):
    if finished:
        assert site.told(FINISH)[0] == 0
    assert site.told("node replace --node 2 --host d --yes --no-wait")[0] == 0
    assert load_node(site.remote / "d/node-2").settings.node.cluster_version == (3 if finished else 1)
    code, said = site.told(FINISH)
    assert (code, "replacement is unfinished" in said) == (9, True)


@pytest.mark.parametrize(
    "command",
    [
        "set cluster.cluster_version 3",
        "unset cluster.cluster_version",
        "set cluster.cluster_id 0123456789ab",
        "unset cluster.cluster_id",
    ],
)
def test_config_leaves_the_version_and_the_id_to_the_command(site, command):
    before = files(site)
    code, said = site.told("config", command)
    assert (code, "ticketing finish-upgrade" in said, files(site)) == (2, True, before)
