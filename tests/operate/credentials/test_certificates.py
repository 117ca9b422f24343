"""The `cert` commands."""

import shutil

import pytest

from tests.operate.credentials.hosts import INTERRUPTED, trusts
from tests.support.tls_files import CA, CA_USAGE, delegate, issue, pem, write_tls_files
from ticketing.operate.config.credentials import ca_files
from ticketing.operate.config.credentials.certificate_files import load_certificates
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.config.edit import set_values
from ticketing.operate.config.load import load_node
from ticketing.operate.diagnostics import checks

NODE_1 = "--dir ticketing-cluster/node-1"


def assert_only_a_new_ca(hosts, old):
    (new,) = load_certificates(hosts.root / "ca/ca.pem")
    assert new != old
    assert all(
        process.cas == [new] and trusts([new], process.certificate) for process in hosts.running.values()
    )
    assert sorted(path.name for path in (hosts.root / "ca").iterdir()) == ["ca.key", "ca.pem"]


def test_show(hosts):
    own, ca = hosts.run(f"cert show --days 400 {NODE_1}")["certificates"]
    assert (own["place"], own["days_left"], own["faults"], ca["place"]) == ("node-1", 396, [], None)
    assert "localhost" in own["names"]
    hosts.run("cert show --days 400 --check", 9)


@pytest.mark.parametrize("damage", ["node.key", "ca.pem", "address"])
def test_show_reports_an_unusable_certificate(hosts, tmp_path, damage):
    if damage == "address":
        set_values(hosts.root / "node-1/node.toml", {"cluster.nodes[1].client": "127.0.0.9:5225"})
    else:
        write_tls_files(tmp_path, "plain")
        shutil.copy(tmp_path / damage, hosts.root / "node-1/tls")
    assert [row["place"] for row in hosts.run("cert show", 9)["certificates"] if row["faults"]] == ["node-1"]


def test_renew_replaces_the_key_and_keeps_the_names(hosts):
    hosts.run("config push")  # The first command gives the files a revision.
    before, names = hosts.files(), hosts.run("cert show")["certificates"][2]["names"]
    (row,) = hosts.run("cert renew --node 2")["renewed"]
    assert (row["place"], row["names"], row["reload"]) == ("node-2", names, "reloaded")
    changed = {path for path, content in hosts.files().items() if before[path] != content}
    assert changed == set(hosts.root.glob("node-2/tls/node.*"))


def test_a_fresh_short_certificate_fails_only_an_explicit_threshold(hosts, monkeypatch):
    monkeypatch.setattr("ticketing.operate.config.issuing.NODE_DAYS", 1)
    hosts.run("cert renew")
    hosts.run("cert show --check")
    hosts.run("cert show --check --days 30", 9)
    (found,) = checks.certificates([load_node(hosts.root / "node-1")])
    assert (found.level, found.problem) == ("ok", "verified, expires in 23 hours")


def test_rotate_says_that_the_old_certificates_stay_valid(hosts):
    hosts.run("cert rotate")
    assert "stay valid" in hosts.output
    assert "cert rotate --ca" in hosts.output


def test_a_delegated_intermediate_issues_whole_chains(hosts):
    delegate(hosts.root)
    hosts.run("cert renew")
    node = load_node(hosts.root / "node-1")
    own, *issuers = load_certificates(node.tls.certificate)
    assert [each.subject.rfc4514_string() for each in issuers] == ["CN=team", "CN=company"]
    assert [found.level for found in checks.certificates([node])] == ["ok"]
    assert ca_files.remove_old_cas(ClusterDirectory(hosts.root))[0] == [], "the root is no old CA"

    shutil.copy(hosts.root / "ca/ca.pem", node.tls.ca)
    node.tls.certificate.write_bytes(pem(own, issuers[0]))
    _, found = checks.certificates([node])
    assert "lacks the intermediate CA CN=company" in found.problem


def test_show_never_advises_replacing_a_companys_root(hosts):
    hosts.run("cert show --days 9000")
    assert "cert rotate --ca" in hosts.output
    delegate(hosts.root)
    hosts.run("cert renew")
    hosts.run("cert show --days 9000")
    assert "that CA's successor" in hosts.output
    assert "--ca" not in hosts.output


def test_chain_has_the_renewed_intermediate(hosts):
    root = issue("root", None, CA, CA_USAGE)
    expired, key = issue("team", root, CA, CA_USAGE, days=-1)
    renewed, _ = issue("team", root, CA, CA_USAGE, key=key)
    future, _ = issue("team", root, CA, CA_USAGE, key=key, days=200, age_days=-5)
    (hosts.root / "ca/ca.key").write_bytes(pem(key))
    for file in hosts.root.rglob("ca.pem"):
        file.write_bytes(pem(root[0], expired, renewed, future))
    hosts.run("cert renew")
    assert load_certificates(hosts.root / "node-1/tls/node.pem")[1:] == [renewed]


def test_renew_checks_all_nodes_first(hosts):
    hosts.refuses("cert renew --node 7", 2)
    write_tls_files(hosts.root / "node-2/tls", "plain")
    hosts.refuses("cert renew", 2)
    (hosts.root / "ca/ca.key").unlink()
    hosts.refuses("cert renew --node 1", 2)


def test_next_command_repairs_a_pair_that_was_half_written(hosts):
    hosts.run("cert renew", INTERRUPTED, kill_after=1)
    hosts.run("cert show", 9)
    hosts.run("token add")
    hosts.run("cert show")


def test_commands_need_tls(make_hosts):
    make_hosts(tls=False).refuses("cert show", 2)


def test_manual_ca_steps_run_only_in_order(make_hosts):
    hosts = make_hosts("manual")
    (old,) = hosts.running["node-1"].cas
    hosts.refuses("cert use-ca --yes", 2)
    name = hosts.run("cert add-ca", 9)["authority"]
    again = hosts.run("cert add-ca", 9)
    assert (again["authority"], again["changed"]) == (name, [])
    hosts.refuses("cert use-ca --yes", 9)
    hosts.copy_by_hand()
    hosts.refuses("cert remove-ca --yes", 2)  # It would remove the new CA.
    hosts.refuses("cert use-ca", 2)  # Not confirmed.
    assert [hosts.run("cert use-ca --yes", 9)["authority"] for _ in range(2)] == [name, name]
    hosts.refuses("cert add-ca", 2)
    hosts.refuses("cert remove-ca --yes", 9)
    hosts.copy_by_hand()
    hosts.run("cert remove-ca --yes", 9)
    hosts.copy_by_hand()
    hosts.run("cert remove-ca --yes")
    hosts.refuses("cert remove-ca --yes", 10)
    assert_only_a_new_ca(hosts, old)


def test_steps_on_one_node_cannot_isolate_it(hosts):
    hosts.run(f"cert add-ca {NODE_1}")
    hosts.refuses(f"cert use-ca --yes {NODE_1}", 2)
    hosts.run("cert add-ca")
    hosts.run(f"cert use-ca --yes {NODE_1}")
    hosts.refuses(f"cert remove-ca --yes {NODE_1}", 2)
    hosts.run("cert renew")
    hosts.run("cert remove-ca --yes")


def test_rotate(make_hosts):
    hosts = make_hosts("ssh")
    before = hosts.running["node-3"]
    assert hosts.run("cert rotate")["state"] == "done"
    assert hosts.running["node-3"].certificate != before.certificate
    assert hosts.run("cert rotate --ca")["file"] == str(hosts.root / "ca/ca.pem")
    assert trusts(before.cas, hosts.running["node-3"].certificate)
    assert hosts.run("cert rotate --ca --finish")["state"] == "done"
    assert_only_a_new_ca(hosts, before.cas[0])
    assert not list(hosts.remote.rglob("ca.key"))
