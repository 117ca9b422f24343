"""The cluster ID in a directory's files. settings/test_finish_upgrade.py has the cases that need running nodes."""

import re
import shutil
import tomllib
from pathlib import Path

import pytest

from tests.operate.credentials.hosts import NODES
from tests.support.certificates import make_authority
from tests.support.cluster import as_if_upgraded
from ticketing.common.inputs.client_file import read_client_file
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.config.edit import set_values
from ticketing.operate.config.identity import derived_cluster_id, id_in
from ticketing.operate.config.load import load_node
from ticketing.operate.config.revision import read_revision, with_revision, without_revision
from ticketing.operate.diagnostics import checks
from ticketing.operate.diagnostics.port_probe import Probe
from ticketing.operate.local.cluster import DevCluster
from ticketing.server.shell.fingerprints import fingerprint

HOSTS = "--host a.example --host b.example --host c.example"
FINISH = "finish-upgrade --files-only --yes"
OTHER = "0123456789ab"
NODE_FILES = [f"{name}/node.toml" for name in NODES]
EXPORTS = ["tokens/shop/client.toml", "tokens/support/admin.toml"]


@pytest.fixture
def hosts(make_hosts):
    return make_hosts("ssh")


@pytest.fixture
def upgraded(hosts):
    """A cluster that 2.0 has created. Its nodes do not answer."""
    as_if_upgraded(hosts.root, 2)
    hosts.copy_by_hand()
    hosts.running.clear()
    return hosts


def ids(root):
    """Map each file that has an ID to that ID."""
    found = {str(file.relative_to(root)): id_in(file) for file in sorted(root.rglob("*.toml"))}
    return {name: value for name, value in found.items() if value and not name.startswith("former")}


def add_named_tokens(hosts, option=""):
    hosts.run(f"token add --name shop --prefix shop/ {option}")
    hosts.run(f"token add --name support --read-only {option}")


def notes(root):
    return [str(each.remedy) for each in checks.client_id(root, ClusterDirectory(root).nodes())]


def test_init_draws_an_id_and_can_keep_it_from_the_clients(hosts):
    first = hosts.run(f"init --dir first {HOSTS}")["cluster_id"]
    second = hosts.run(f"init --dir second {HOSTS} --no-client-id")["cluster_id"]
    assert first != second
    assert ids(Path("first")) == dict.fromkeys(["admin.toml", "client.toml", *NODE_FILES], first)
    assert ids(Path("second")) == dict.fromkeys(["admin.toml", *NODE_FILES], second)
    assert "cluster_id" not in Path("second/client.toml").read_text()


def test_a_throwaway_cluster_has_no_id():
    assert DevCluster(1).cluster.cluster_id == ""


@pytest.mark.parametrize(
    "command",
    [
        "token rotate --yes",
        "token rotate --kind admin --yes",
        "token rotate --kind peer",
        "cert rotate --ca --yes",
        "node replace --node 2 --host d.example --yes",
        "resize --nodes 5 --host d.example,e.example --yes",
    ],
)
@pytest.mark.parametrize("in_client_files", [True, False])
def test_a_change_keeps_the_id_and_adds_it_to_no_client_file(hosts, command, in_client_files):
    own = id_in(hosts.root / "admin.toml")
    if not in_client_files:
        set_values(hosts.root / "client.toml", {"cluster_id": None})
    add_named_tokens(hosts)
    hosts.run(command)
    expected = ["admin.toml", *(f"{name}/node.toml" for name in hosts.running)]
    assert ids(hosts.root) == dict.fromkeys(expected + ["client.toml", *EXPORTS] * in_client_files, own)
    assert {id_in(home / "node.toml") for home in hosts.directories.values()} == {own}


def test_the_operator_adds_the_id_to_the_client_files_and_removes_it(upgraded):
    hosts = upgraded
    add_named_tokens(hosts, "--files-only")
    hosts.refuses("config add-id", 2)
    assert ("`ticketing finish-upgrade`" in hosts.output, notes(hosts.root)) == (True, [])
    own = hosts.run(FINISH)["cluster_id"]
    hosts.run("token export")
    before = hosts.files()
    assert ids(hosts.root) == dict.fromkeys(["admin.toml", *NODE_FILES], own)
    assert "`ticketing config add-id`" in notes(hosts.root)[0]

    assert len(hosts.run("config add-id")["files"]) == 3
    assert ids(hosts.root) == dict.fromkeys(["admin.toml", "client.toml", *NODE_FILES, *EXPORTS], own)
    assert (hosts.run("config add-id")["files"], notes(hosts.root)) == ([], [])
    hosts.run("config add-id --undo")
    assert hosts.files() == before


def test_one_teams_file_keeps_an_id_that_the_others_lack(hosts):
    own = id_in(hosts.root / "admin.toml")
    add_named_tokens(hosts)
    hosts.run("config add-id --undo")
    set_values(hosts.root / EXPORTS[0], {"cluster_id": own})
    hosts.run("token export")
    assert [id_in(hosts.root / name) for name in ("client.toml", *EXPORTS)] == ["", own, ""]


@pytest.mark.parametrize("name", ["client.toml", "admin.toml", "node-1/node.toml"])
def test_a_file_with_another_id_is_reported(hosts, name):
    own = id_in(file := hosts.root / name)
    key = "cluster.cluster_id" if "node" in name else "cluster_id"
    set_values(file, {key: OTHER})
    checked = hosts.run("config check", 2)["files"]
    assert [
        (Path(each["file"]).absolute(), len(each["problems"])) for each in checked if each["problems"]
    ] == [(file, 1)]
    (finding,) = (each for each in checks.files(hosts.root) if each.level == "fault")
    assert (OTHER in str(finding.problem), f"set that to {own}" in str(finding.remedy)) == (True, True)
    set_values(file, {key: own})
    hosts.run("config check")


def test_add_id_does_not_overwrite_another_clusters_id(hosts):
    set_values(hosts.root / "client.toml", {"cluster_id": OTHER})
    hosts.refuses("config add-id", 2)
    assert OTHER in hosts.output


@pytest.mark.parametrize(("stated", "level"), [(OTHER, "fault"), ("", "ok"), (None, "ok")])
def test_doctor_names_an_address_of_another_cluster(hosts, monkeypatch, stated, level):
    access = read_client_file(hosts.root / "client.toml")
    answer = Probe("accepted", cluster_id=access.cluster_id if stated is None else stated)
    monkeypatch.setattr(checks, "probe", lambda *_: answer)
    assert {each.level for each in checks.client_ports(access)} == {level}


def test_separate_copies_get_the_same_id_also_after_a_change_of_tokens(upgraded):
    hosts = upgraded
    clone = shutil.copytree(hosts.root, "clone")
    own = hosts.run(FINISH)["cluster_id"]
    for kind in ("client", "admin", "peer"):
        hosts.run(f"token add --kind {kind} --files-only --dir {clone}")
    assert hosts.run(f"{FINISH} --dir {clone}")["cluster_id"] == own


def test_a_second_run_keeps_the_id_after_the_peer_secret_has_changed(upgraded):
    own = upgraded.run(FINISH)["cluster_id"]
    for name in NODE_FILES:
        set_values(upgraded.root / name, {"secrets.peer_secrets": ["a new secret of the peers"]})
    # Only one file remembers the first run.
    for name in NODE_FILES[:2]:
        set_values(upgraded.root / name, {"cluster.cluster_id": None})
    set_values(upgraded.root / "admin.toml", {"cluster_id": None})
    upgraded.run(FINISH)
    assert ids(upgraded.root) == dict.fromkeys(["admin.toml", *NODE_FILES], own)


def test_two_ids_stop_the_command(upgraded):
    own = upgraded.run(FINISH)["cluster_id"]
    set_values(upgraded.root / NODE_FILES[1], {"cluster.cluster_id": OTHER})
    upgraded.refuses(FINISH, 9)
    assert (f"{OTHER} in node-2/node.toml" in upgraded.output, own in upgraded.output) == (True, True)


def test_the_derived_id_depends_on_the_secret_and_on_the_addresses(hosts):
    def derive(secret, *addresses):
        set_values(hosts.root / NODE_FILES[0], {"secrets.peer_secrets": [secret]})
        return derived_cluster_id(load_node(hosts.root / "node-1"), addresses)

    secret = "sixteen characters"
    found = [derive(secret, "a:1", "b:1"), derive(secret, "a:1", "c:1"), derive(secret + "!", "a:1", "b:1")]
    assert len({*found, fingerprint(secret)}) == 4
    # Another release must derive the same ID in another copy.
    assert derive(secret, "b:1", "a:1") == found[0] == "df2171587181"


def test_standalone_nodes_without_any_secret_get_different_ids(hosts):
    hosts.run("init --dir alone --nodes 1 --no-auth")
    set_values(Path("alone/node-1/node.toml"), {"secrets.admin_token": None})
    node = load_node(Path("alone/node-1"))
    assert derived_cluster_id(node, ["a:1"]) != derived_cluster_id(node, ["a:1"])


def test_the_comments_stay_until_the_command_turns_them_into_keys(upgraded, tmp_path):
    hosts, file = upgraded, upgraded.root / "node-2/node.toml"
    paths = "--cert-file /pki/{host}.crt --key-file /pki/node.key"
    roots = f"--ca {hosts.root}/ca/ca.pem --ca {make_authority(tmp_path / 'company').ca}"
    hosts.run(f"cert use-external --files-only {roots}")
    hosts.run(f"cert use-external --files-only {paths}")
    tables, revision = tomllib.loads(file.read_text()), read_revision(file.read_text())
    assert set(tables["tls"]) == {"ca", "certificate", "key"}
    assert set(tables["secrets"]) == {"client_tokens", "peer_secrets", "admin_token"}
    assert revision[0] > 0

    hosts.run(FINISH)
    assert not re.search("Token revision|Certificates: external", file.read_text())
    file.write_text(re.sub(r"(?m)^#.*\n", "", file.read_text()))
    node = load_node(file)
    assert (node.model.secrets.revision, node.model.secrets.revision_digest) == revision
    assert (node.settings.node.token_revision, node.external_certificate) == (revision[0], True)
    assert node.pair_patterns() == ("/pki/{host}.crt", "/pki/node.key")


@pytest.mark.parametrize("version", [2, 3])
@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_a_revision_is_read_in_either_form_and_written_in_one(version, newline):
    plain = f"[cluster]\ncluster_version = {version}\n\n[secrets]\nadmin_token = ''\n".replace("\n", newline)
    both = f"# Token revision: 7 aa{newline}{plain}revision = 5{newline}revision_digest = 'bb'{newline}"
    assert read_revision(both) == (7, "aa")
    written = with_revision(both, 8, "cc")
    assert read_revision(written) == (8, "cc")
    assert ("Token revision" in written, "revision_digest" in written) == (version == 2, version == 3)
    assert without_revision(with_revision(plain, 8, "cc").encode()) == plain.encode()
