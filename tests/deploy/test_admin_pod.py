"""The chart's admin pod, with a dictionary in place of the Kubernetes API and without running nodes."""

import base64
import datetime
import json
import re
import threading
import tomllib
import uuid
from types import SimpleNamespace

import msgspec
import pytest
from cryptography import x509

from tests.support.cluster import as_if_upgraded
from ticketing.common.inputs.problems import ConfigError
from ticketing.operate import upgrade
from ticketing.operate.api_client.client import Reply
from ticketing.operate.api_client.errors import AdminError
from ticketing.operate.config import replacement
from ticketing.operate.config.credentials.certificate_files import host_names, renew_certificates, signing_ca
from ticketing.operate.config.credentials.named_files import remove_named
from ticketing.operate.config.credentials.revisions import record_revision
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.config.issuing import make_ca, make_node_certificate
from ticketing.operate.config.load import load_node
from ticketing.operate.config.models import CLIENT, NamedToken
from ticketing.operate.config.revision import read_revision
from ticketing.operate.console.errors import CommandFailed
from ticketing.operate.credentials import named
from ticketing.operate.credentials.client_id import set_client_id
from ticketing.operate.credentials.delivery import delivery_for
from ticketing.operate.credentials.reload import local_fingerprints
from ticketing.operate.credentials.tidy import tidy
from ticketing.operate.deploy.kubernetes import CHART_VALUES, api, secrets, store
from ticketing.operate.deploy.kubernetes.release import STATE, Release, Settings
from ticketing.operate.kubernetes import admin_plan, admin_pod, chart_directory
from ticketing.protocol.reports.diagnosis import ClusterState, Diagnosis
from ticketing.protocol.reports.revocations import ALL_REVOKED, fingerprint
from ticketing.server.node.settings import NodeList

pytestmark = pytest.mark.slow

SERVING = {"domain": "1.a", "role": "leader", "serving": True}
WAITING = {"domain": "1.a", "role": "leader", "serves_in_s": 250}


class Namespace:
    """The objects of the release `locks`, by name."""

    def __init__(self, directory, monkeypatch):
        self.objects, self.writes, self.skips, self.errors = {}, [], 0, []
        self.status = None
        """What every node responds."""
        self._directory, self._monkeypatch, self._pods = directory, monkeypatch, 0
        monkeypatch.setattr(api, "get", lambda path, *_: self.objects.get(path.rpartition("/")[2]))
        monkeypatch.setattr(api, "apply", self._write)
        monkeypatch.setattr(api, "merge", self._merge)
        monkeypatch.setattr(api, "KUBELET_DELAY_S", 0)
        monkeypatch.setattr(api, "delete", lambda path, _uid: self.objects.pop(path.rpartition("/")[2]))
        monkeypatch.setattr(admin_pod, "end_quarantine", self._skip)
        monkeypatch.setattr(admin_pod, "fetch_statuses", self._statuses)
        monkeypatch.setattr(admin_pod, "report_error", self.errors.append)

    def _statuses(self, access):
        return [
            Reply(name, address, self.status and self.status | {"place": name})
            for name, address in access.nodes
        ]

    def _write(self, path, value, **_):
        self.writes.append(name := path.rpartition("/")[2])
        metadata = self.objects.get(name, {}).get("metadata", {}) | value.get("metadata", {})
        self.objects[name] = value | {"metadata": metadata | {"resourceVersion": str(len(self.writes))}}

    def _merge(self, path, fields):
        old = self.objects.get(path.rpartition("/")[2], {})
        data = old.get("data", {}) | fields.get("data", {})
        self._write(
            path, old | fields | {"data": {key: text for key, text in data.items() if text is not None}}
        )

    def _skip(self, *_):
        self.skips += 1

    def secret(self, name):
        return {key: base64.b64decode(text) for key, text in self.objects[f"locks-{name}"]["data"].items()}

    def start_pod(self, settings=None, **values):
        """Apply the values in a new pod, and return its cluster directory."""
        defaults = dict.fromkeys(("own_certificate", "own_credentials", "gateway", "monitoring"), False)
        defaults |= {
            "name": "locks",
            "namespace": "shop",
            "cluster_domain": "local",
            "gateway_hosts": [],
            "helm_name": "locks",
        }
        release = Release(
            settings=Settings(settings or {}, json.dumps(settings)), **defaults | {"nodes": 3} | values
        )
        self._monkeypatch.setenv(CHART_VALUES, msgspec.json.encode(release).decode())
        self._pods += 1
        (home := self._directory / f"pod-{self._pods}").mkdir()
        self.pod = admin_pod.AdminPod(release, home / "cluster", print)
        self.run_once()
        return ClusterDirectory(home / "cluster")

    def run_once(self):
        """Make one pass of the loop, and raise the first error that it logs."""
        self.errors.clear()
        self.pod.run_once()
        if self.errors:
            raise self.errors[0]

    def add_pod(self, number, *, worker="a", running=False, ready=False, revision="old"):
        self.objects[f"locks-node-{number}"] = {
            "metadata": {"uid": str(uuid.uuid4()), "labels": {"controller-revision-hash": revision}},
            "spec": {"nodeName": worker},
            "status": {
                "conditions": [{"type": "Ready", "status": str(ready)}],
                "containerStatuses": [
                    {"name": "ticketing", "state": {"running" if running else "waiting": {}}}
                ],
            },
        }


@pytest.fixture
def namespace(tmp_path, monkeypatch):
    return Namespace(tmp_path, monkeypatch)


def renew(cluster):
    with cluster.lock():
        cluster.commit(renew_certificates(cluster.nodes(), signing_ca(cluster.root)))
        delivery_for(cluster).publish()


def test_credentials_are_made_once_and_only_their_maker_skips_the_wait(namespace):
    namespace.status = WAITING
    cluster = namespace.start_pod()
    assert (namespace.writes[0], namespace.skips) == ("locks-cluster", 1)
    assert namespace.objects["locks"]["spec"] == {"minAvailable": 2}
    assert (cluster.root / "ca/ca.key").read_bytes() not in namespace.secret("nodes").values()
    namespace.writes.clear()
    namespace.start_pod()
    assert (set(namespace.writes), namespace.skips) == ({"locks"}, 1)


def test_credentials_of_the_user_never_skip_the_wait(namespace, tmp_path, monkeypatch):
    namespace.status = WAITING
    monkeypatch.setattr(chart_directory, "CREDENTIALS_MOUNT", tmp_path)
    for key in ("client-token", "admin-token"):
        (tmp_path / key).write_text(f"# The {key} of production\nthe-users-{key}\n")
    (tmp_path / "peer-secret").write_text("#the-users-peer-secret")
    with pytest.raises(ConfigError, match="needs the key peer-secret"):
        namespace.start_pod(own_credentials=True)
    (tmp_path / "peer-secret").write_text("the-users-peer-secret")
    namespace.start_pod(own_credentials=True)
    assert (
        tomllib.loads(namespace.secret("client")["client.toml"].decode())["token"] == "the-users-client-token"
    )
    assert namespace.skips == 0


def test_settings_are_applied_and_removed_and_a_bad_one_changes_nothing(namespace):
    def published():
        files = namespace.secret("nodes")
        return tomllib.loads(files["node-3.toml"].decode()).get("log"), json.loads(files["settings"])

    debug = {"log": {"level": "debug"}}
    namespace.start_pod(debug)
    with pytest.raises(ConfigError, match=r"settings\.log\.level: must be one of"):
        namespace.start_pod({"log": {"level": "loud"}})
    assert published() == (debug["log"], debug)
    assert b"loud" in namespace.secret("nodes")["invalid-settings"]
    namespace.objects["locks-nodes"]["data"]["node-3.tokens.toml"] = ""
    namespace.start_pod()
    assert published() == (None, None)
    assert "invalid-settings" not in namespace.secret("nodes")
    assert "node-3.tokens.toml" not in namespace.secret("nodes")


def test_budget_follows_the_voters_when_the_chart_has_fewer_pods(namespace):
    namespace.status = SERVING
    namespace.start_pod(nodes=5)
    namespace.status = None
    del namespace.objects["locks"]
    with pytest.raises(CommandFailed, match="has nodes=3, but the cluster has 5 voters"):
        namespace.start_pod(nodes=3)
    assert namespace.objects["locks"]["spec"] == {"minAvailable": 4}


def test_an_outdated_pod_cannot_bring_old_credentials_back(namespace):
    outdated, current = namespace.start_pod(), namespace.start_pod()
    renew(current)
    expected = namespace.secret("nodes")
    assert expected["node-1.pem"] == current.nodes()[0].tls.certificate.read_bytes()
    with pytest.raises(AdminError, match="not saved"):
        renew(outdated)
    assert namespace.secret("nodes") == expected


def test_a_restored_directory_brings_revoked_tokens_back_only_on_request(namespace):
    cluster = namespace.start_pod()
    with cluster.lock():
        named.store(cluster, named.create(cluster, NamedToken(name="leaked", kind=CLIENT, secrets=())))
        delivery_for(cluster).publish()
        backup, revoked = namespace.objects["locks-cluster"], namespace.secret("nodes")
        cluster.commit(remove_named(cluster.nodes(), "leaked"))
        record_revision(cluster)
        delivery_for(cluster).publish()
    current = namespace.secret("nodes")
    assert current != revoked

    namespace.objects["locks-cluster"] = backup
    for attempt in (namespace.run_once, delivery_for(cluster).check, namespace.start_pod):
        with pytest.raises(CommandFailed, match="locks-cluster is out of date") as refusal:
            attempt()
    assert (namespace.objects["locks-cluster"], namespace.secret("nodes")) == (backup, current)

    assert "delete secret locks-nodes" in str(refusal.value.hint)
    del namespace.objects["locks-nodes"]
    namespace.run_once()
    assert namespace.secret("nodes") == revoked


@pytest.mark.parametrize("is_current", [True, False])
def test_a_pod_reloads_a_stale_directory_and_applies_only_current_values_again(namespace, is_current):
    own, other = {"limits": {"sessions": 10}}, {"limits": {"sessions": 20}}
    wanted = json.dumps(own if is_current else other)
    template = {"spec": {"initContainers": [{"env": [{"name": "SETTINGS", "value": wanted}]}]}}
    namespace.objects["locks-node"] = {
        "metadata": {"generation": 1},
        "spec": {"updateStrategy": {}, "template": template},
        "status": {},
    }
    namespace.start_pod(own)
    first = namespace.pod
    renew(namespace.start_pod(other))
    certificate = namespace.secret("nodes")["node-1.pem"]
    del namespace.objects["locks-nodes"]
    namespace.status = WAITING
    assert [first.run_once(), first.run_once()] == [not is_current, True]
    files = namespace.secret("nodes")
    assert (files["node-1.pem"], files["settings"].decode(), namespace.skips) == (certificate, wanted, 0)


def test_log_follows_the_cause_but_not_a_countdown(namespace, monkeypatch):
    lines = []
    namespace.start_pod()
    monkeypatch.setattr(admin_pod, "say", lines.append)
    for cause, left_s in (("recovers in 9 s", 9), ("recovers in 7 s", 7), ("needs an operator", 0)):
        diagnosis = Diagnosis(ClusterState.MAJORITY_LOST, cause, remaining_s=left_s)
        monkeypatch.setattr(admin_plan, "diagnose_replies", lambda _, found=diagnosis: found)
        namespace.run_once()
    assert [line.partition(": ")[2] for line in lines] == ["recovers in 9 s.", "needs an operator."]


@pytest.mark.parametrize("code", ["unauthorized", "tls"])
def test_log_does_not_call_nodes_stopped_that_refuse_a_restored_directory(namespace, monkeypatch, code):
    def refusals(access):
        return [Reply(name, address, None, AdminError(code, "refused")) for name, address in access.nodes]

    lines = []
    namespace.start_pod()
    monkeypatch.setattr(admin_pod, "say", lines.append)
    monkeypatch.setattr(admin_pod, "fetch_statuses", refusals)
    namespace.run_once()
    (line,) = lines
    assert str(line).startswith("The cluster's state is unknown, because this pod cannot authenticate")


@pytest.mark.parametrize("read", ["pods", "node_set", "unbound_claims"])
def test_refused_read_is_logged_once_and_stops_no_other_repair(namespace, monkeypatch, read):
    def refuse(*_):
        raise api.AccessRefusedError("kubernetes", "forbidden")

    namespace.start_pod()
    pod, namespace.status = namespace.pod, WAITING
    with monkeypatch.context() as old_role:
        old_role.setattr(admin_pod.Workload, read, refuse)
        assert [pod.run_once(), pod.run_once()] == [True, True]
    assert (len(namespace.errors), namespace.skips) == (1, 1)
    namespace.status = SERVING
    namespace.run_once()
    assert pod.problems == {}


def test_a_lost_or_damaged_directory_does_not_replace_the_credentials(namespace):
    namespace.start_pod()
    namespace.writes.clear()
    namespace.objects["locks-cluster"]["data"] = {}
    with pytest.raises(ConfigError, match="has no valid"):
        namespace.start_pod()
    del namespace.objects["locks-cluster"]
    with pytest.raises(ConfigError, match="locks-cluster is missing") as refusal:
        namespace.start_pod()
    assert "delete pvc,secret" in str(refusal.value.hint)  # Old volumes would refuse the new cluster's ID.
    assert namespace.writes == []


def test_gateway_and_prometheus_get_only_what_they_need(namespace):
    cluster = namespace.start_pod(gateway=True, gateway_hosts=["locks-gateway"], monitoring=True)
    assert namespace.writes.index("locks-monitoring") < namespace.writes.index("locks-nodes")
    gateway = namespace.secret("gateway")
    assert "token" not in tomllib.loads(gateway["client.toml"].decode())
    assert host_names(x509.load_pem_x509_certificate(gateway["tls.crt"])) == ["locks-gateway"]
    ((token, _),) = cluster.nodes()[0].settings.read_only_tokens
    assert namespace.secret("monitoring")["token"] == token.encode()
    assert token.encode() in namespace.secret("nodes")["node-1.tokens.toml"]
    renew(cluster)
    assert namespace.secret("gateway")["tls.crt"] != gateway["tls.crt"]


@pytest.fixture
def issue(tmp_path, monkeypatch):
    """Return a function that fills `tls.existingSecret` from a new CA, and returns that CA."""
    for module in (chart_directory, secrets, store):
        monkeypatch.setattr(module, "TLS_MOUNT", tmp_path)

    def issue(nodes=3):
        now, hosts = (
            datetime.datetime.now(datetime.UTC),
            [f"locks-node-{n + 1}.locks.shop.svc.local" for n in range(nodes)],
        )
        ca = make_ca("issuer", now)
        files = (ca.certificate, *make_node_certificate(ca, "nodes", hosts, now))
        for name, content in zip(("ca.crt", "tls.crt", "tls.key"), files, strict=True):
            (tmp_path / name).write_bytes(content)
        return ca

    return issue


def test_certificate_of_the_user_must_list_every_pod_and_is_read_in_place(namespace, tmp_path, issue):
    namespace.status = SERVING
    issue(2)
    with pytest.raises(ConfigError, match="locks-node-3"):
        namespace.start_pod(own_certificate=True)
    ca = issue()
    cluster = namespace.start_pod(own_certificate=True)
    assert (
        tomllib.loads(namespace.secret("nodes")["node-1.toml"].decode())["tls"]["key"]
        == f"{tmp_path}/tls.key"
    )
    assert namespace.secret("client")["client.ca.pem"] == ca.certificate
    # A replacement or a new node needs no CA key.
    first = cluster.nodes()[0]
    replacement.require_signing_key(cluster.root, first)
    replacement.prepare(
        cluster.root, first, NodeList(0, first.settings.node.places), "node-2", tmp_path / "new"
    )
    replacement.refresh_credentials(cluster, first, tmp_path / "new")
    assert load_node(tmp_path / "new").tls == first.tls
    with pytest.raises(ConfigError, match="locks-node-4"):
        namespace.start_pod(own_certificate=True, nodes=5)
    with pytest.raises(ConfigError, match="cannot be added or removed"):
        namespace.start_pod()


def test_secrets_trust_both_cas_until_every_node_has_changed_over(namespace, issue):
    def trusted():
        (bundle,) = {namespace.secret(name)["client.ca.pem"] for name in ("client", "nodes", "gateway")}
        assert namespace.secret("monitoring")["ca.pem"] == bundle
        return x509.load_pem_x509_certificates(bundle)

    old, values = issue(), {"own_certificate": True, "gateway": True, "monitoring": True}
    namespace.start_pod(**values)
    new = issue()
    namespace.run_once()
    assert trusted() == [new.parsed, old.parsed]
    namespace.start_pod(**values)
    assert trusted() == [new.parsed, old.parsed]
    namespace.status = SERVING
    namespace.run_once()
    assert trusted() == [new.parsed]


@pytest.mark.parametrize(
    ("statuses", "within_s", "ended"),
    [([WAITING, WAITING], 200, 1), ([SERVING, WAITING], 200, 0), ([WAITING], 0, 0)],
)
def test_only_the_first_wait_is_ended_and_only_in_time(namespace, monkeypatch, statuses, within_s, ended):
    monkeypatch.setattr(admin_plan, "SKIP_WITHIN_S", within_s)
    namespace.start_pod()
    for namespace.status in statuses:
        namespace.run_once()
    assert namespace.skips == ended


@pytest.mark.parametrize("same_pod", [True, False])
def test_a_pod_that_never_had_a_worker_proves_that_no_lease_exists(namespace, monkeypatch, same_pod):
    namespace.add_pod(3, worker=None)
    with monkeypatch.context() as late:
        late.setattr(admin_pod, "time", SimpleNamespace(monotonic=lambda: -admin_plan.SKIP_WITHIN_S))
        namespace.start_pod()
    if not same_pod:
        namespace.add_pod(3, worker=None)
    namespace.run_once()
    namespace.add_pod(3)
    namespace.status = WAITING
    namespace.run_once()
    assert namespace.skips == same_pod


def test_only_a_first_install_turns_auto_recover_on(namespace):
    def setting(*values):
        namespace.start_pod(*values)
        return tomllib.loads(namespace.secret("nodes")["node-2.toml"].decode())["cluster"].get("auto_recover")

    off = {"cluster": {"auto_recover": False}}
    assert [setting(), setting(off), setting()] == [True, False, True]
    # Version 1.1.0 wrote no state.
    cluster = namespace.start_pod(off)
    (cluster.root / STATE).unlink()
    delivery_for(cluster).publish()
    assert setting() is None


def test_recover_with_follows_the_values(namespace):
    def setting(*values):
        namespace.start_pod(*values)
        return tomllib.loads(namespace.secret("nodes")["node-2.toml"].decode())["cluster"].get("recover_with")

    assert [setting({"cluster": {"recover_with": "majority"}}), setting()] == ["majority", None]


def identity(namespace):
    """Return the cluster version and the ID that all nodes' published files have."""
    files = (text for name, text in namespace.secret("nodes").items() if re.fullmatch(r"node-\d\.toml", name))
    tables = (tomllib.loads(text.decode())["cluster"] for text in files)
    (found,) = {(table.get("cluster_version", 1), table.get("cluster_id")) for table in tables}
    return found


def id_in_secrets(namespace, file="client.toml"):
    """Return the ID that this file has in every Secret."""
    published = (
        namespace.secret(name)
        for name in ("nodes", "client", "gateway")
        if f"locks-{name}" in namespace.objects
    )
    (found,) = {tomllib.loads(data[file].decode()).get("cluster_id") for data in published if file in data}
    return found


def upgraded_release(namespace, version=2):
    """Store the directory of a release whose upgrade is not finished."""
    cluster = namespace.start_pod()
    as_if_upgraded(cluster.root, version)
    namespace.objects.pop("locks-nodes")
    delivery_for(cluster).publish()


CHANGES = [{}, {"settings": {"limits": {"keys": 5000}}}, {"nodes": 1}]
"""A lost admin pod, a new setting, and another size for a cluster that has not formed."""


@pytest.mark.parametrize("client_id", [True, False])
@pytest.mark.parametrize("values", CHANGES)
def test_a_new_release_keeps_its_id_and_its_first_choice_for_clients(namespace, client_id, values):
    namespace.start_pod(client_id=client_id, gateway=True)
    version, cluster_id = identity(namespace)
    assert (version, len(cluster_id)) == (3, 12)
    expected = (3, cluster_id), cluster_id, cluster_id if client_id else None
    assert (identity(namespace), id_in_secrets(namespace, "admin.toml"), id_in_secrets(namespace)) == expected
    del namespace.objects["locks-nodes"], namespace.objects["locks-client"]
    namespace.start_pod(client_id=not client_id, gateway=True, **values)
    assert (identity(namespace), id_in_secrets(namespace, "admin.toml"), id_in_secrets(namespace)) == expected


@pytest.mark.parametrize("version", [None, 2])
@pytest.mark.parametrize("values", CHANGES)
def test_an_upgraded_release_keeps_its_cluster_version_and_gets_no_id(namespace, version, values):
    upgraded_release(namespace, version)
    namespace.start_pod(client_id=True, gateway=True, monitoring=True, **values)
    assert identity(namespace) == (version or 1, None)
    assert (id_in_secrets(namespace), id_in_secrets(namespace, "admin.toml")) == (None, None)


@pytest.fixture
def finish(namespace, monkeypatch):
    """Return a function that runs `finish-upgrade` with nodes whose kubelets are late."""

    def finish(cluster):
        mounted, loaded = [identity(namespace)], {}

        def call(_access, address, _method, path, _body):
            (node,) = (node for node in cluster.nodes() if node.spec.admin == address)
            if path == "/v1/reload":
                loaded[node.name] = mounted[-1]
            process, (version, cluster_id) = (
                {"loaded": local_fingerprints(node)},
                loaded.get(node.name, mounted[0]),
            )
            return process | {
                "process": process,
                "cluster_id": cluster_id,
                "cluster_version": version,
                "configured_cluster_version": version,
                "supported_cluster_version": 3,
            }

        monkeypatch.setattr("ticketing.operate.credentials.reload.call", call)
        clock = SimpleNamespace(monotonic=lambda: 0, sleep=lambda _: mounted.append(identity(namespace)))
        monkeypatch.setattr(upgrade, "time", clock)
        finished = upgrade.finish_upgrade(cluster, files_only=False, yes=True)
        assert (finished.outcome.code, finished.unconfirmed) == (0, [])
        assert mounted == [(2, None), (3, finished.cluster_id)]
        return finished.cluster_id

    return finish


def test_finish_upgrade_outlasts_new_values_and_clients_get_the_id_only_on_request(namespace, finish):
    upgraded_release(namespace)
    before, values = namespace.secret("client"), {"client_id": True, "gateway": True}
    cluster_id = finish(namespace.start_pod(**values))
    cluster = namespace.start_pod({"limits": {"keys": 5000}}, **values)
    assert (identity(namespace), id_in_secrets(namespace, "admin.toml")) == ((3, cluster_id), cluster_id)
    assert (namespace.secret("client"), id_in_secrets(namespace)) == (before, None)
    set_client_id(cluster, present=True)
    cluster = namespace.start_pod(gateway=True)
    assert id_in_secrets(namespace) == cluster_id
    set_client_id(cluster, present=False)
    assert namespace.secret("client") == before


def test_a_backup_from_before_finish_upgrade_takes_the_id_away_only_on_request(namespace, finish):
    upgraded_release(namespace)
    cluster = namespace.start_pod()
    backup = namespace.objects["locks-cluster"]
    cluster_id = finish(cluster)
    namespace.objects["locks-cluster"] = backup
    for attempt in (namespace.run_once, namespace.start_pod):
        with pytest.raises(
            CommandFailed, match=f"have the cluster ID {cluster_id}, but it has none"
        ) as refusal:
            attempt()
    assert identity(namespace) == (3, cluster_id)

    assert re.search("delete secret locks-nodes.* finish-upgrade", str(refusal.value.hint))
    del namespace.objects["locks-nodes"]
    assert finish(namespace.start_pod()) == cluster_id


def test_an_idle_pass_writes_nothing_and_needs_no_lock(namespace):
    namespace.status = SERVING
    cluster = namespace.start_pod(gateway=True, gateway_hosts=["locks-gateway"], monitoring=True)
    namespace.writes.clear()
    with cluster.lock():
        namespace.run_once()
    assert (namespace.writes, namespace.pod.problems) == ([], {})


def test_deleted_and_edited_objects_come_back_without_unfinished_edits(namespace):
    cluster = namespace.start_pod()
    before = {name: namespace.secret(name) for name in ("cluster", "nodes", "client")}
    (cluster.root / "node-1/node.toml").write_text("a draft")
    del namespace.objects["locks-cluster"], namespace.objects["locks-nodes"]
    namespace.objects["locks-client"]["data"] = namespace.objects["locks"]["spec"] = {}
    namespace.run_once()
    assert {name: namespace.secret(name) for name in before} == before
    assert namespace.objects["locks"]["spec"] == {"minAvailable": 2}


@pytest.mark.parametrize(("days", "renewed"), [(91, False), (89, True), (-0.01, True)])
def test_certificates_are_renewed_without_nodes_and_without_unfinished_edits(
    namespace, monkeypatch, days, renewed
):
    cluster = namespace.start_pod(gateway=True, gateway_hosts=["locks-gateway"])
    with monkeypatch.context() as short:
        short.setattr("ticketing.operate.config.issuing.NODE_DAYS", days)
        renew(cluster)
    (cluster.root / "node-1/node.toml").write_text("a draft")
    namespace.run_once()
    for pem in (namespace.secret("nodes")["node-3.pem"], namespace.secret("gateway")["tls.crt"]):
        left = x509.load_pem_x509_certificate(pem).not_valid_after_utc - datetime.datetime.now(datetime.UTC)
        assert (left.days > 365) == renewed


def test_a_secret_of_the_user_is_never_changed(namespace):
    namespace.objects["locks-client"] = {"metadata": {}, "data": secrets.encoded({"client.toml": b"mine"})}
    with pytest.raises(AdminError, match="locks-client, because it exists and the chart did not make it"):
        namespace.start_pod()
    assert ("locks-client" in namespace.writes, "locks-nodes" in namespace.writes) == (False, True)
    del namespace.objects["locks-client"]
    assert namespace.pod.run_once()


@pytest.mark.parametrize(
    ("pod", "status", "another_is_ready", "deleted"),
    [
        ({}, None, False, True),
        ({"running": True}, {"domain": None}, False, True),
        ({"worker": None}, None, False, True),
        ({"worker": None}, None, True, False),
        ({"revision": "new"}, None, False, False),
        ({"running": True}, {"domain": "1.a"}, False, False),
        ({"running": True}, None, False, False),
        ({}, None, True, False),
    ],
)
def test_only_an_outdated_pod_without_a_member_is_deleted(namespace, pod, status, another_is_ready, deleted):
    namespace.objects["locks-node"] = {
        "metadata": {"generation": 2},
        "spec": {"updateStrategy": {"rollingUpdate": {"partition": 0}}},
        "status": {"observedGeneration": 2, "updateRevision": "new"},
    }
    namespace.status = status
    namespace.add_pod(1, **pod)
    namespace.add_pod(3, revision="new", running=True, ready=another_is_ready)
    namespace.start_pod()
    assert ("locks-node-1" not in namespace.objects) == deleted

    # A pod that the deleted one kept from its worker is scheduled again, but only once.
    for rescheduled in (deleted and "worker" not in pod, False):
        namespace.add_pod(2, revision="new", worker=None)
        namespace.run_once()
        assert ("locks-node-2" not in namespace.objects) == rescheduled


def test_a_cluster_that_never_formed_takes_another_size_and_keeps_its_credentials(namespace):
    def credentials():
        return tomllib.loads(namespace.secret("client")["client.toml"].decode())["token"], namespace.secret(
            "monitoring"
        )

    namespace.start_pod(monitoring=True)
    before = credentials()
    for number in (1, 2):
        namespace.add_pod(number, running=True)
    with pytest.raises(CommandFailed, match="locks-node-2 may still serve"):
        namespace.start_pod(nodes=1, monitoring=True)
    del namespace.objects["locks-node-2"]
    revision = read_revision(namespace.secret("nodes")["node-1.toml"].decode())[0]
    namespace.run_once()
    assert "node-2.toml" not in namespace.secret("nodes")
    # After a failure between the writes of the two Secrets, a lower one would look like an old backup.
    assert read_revision(namespace.secret("nodes")["node-1.toml"].decode())[0] > revision
    namespace.status = WAITING
    namespace.run_once()
    assert (credentials(), namespace.skips, "locks-node-1" in namespace.objects) == (before, 0, False)
    with pytest.raises(CommandFailed, match="has nodes=3, but the cluster has 1 voters"):
        namespace.start_pod()


def test_a_pod_beside_nodes_that_are_too_old_changes_nothing(namespace):
    namespace.status = SERVING
    namespace.start_pod()
    namespace.status = SERVING | {"version": "1.10.0"}
    namespace.writes.clear()
    with pytest.raises(AdminError, match=r"node-3 runs 1\.10\.0") as refusal:
        namespace.start_pod({"log": {"level": "debug"}})
    assert "roll the Helm release back" in refusal.value.hint
    assert (namespace.pod.run_once(), namespace.writes) == (False, [])
    namespace.status = SERVING
    assert namespace.pod.run_once()


def test_tidy_publishes_new_tokens_when_the_secrets_have_only_revoked_ones(namespace, tmp_path, monkeypatch):
    cluster = namespace.start_pod()
    revoked = set(map(fingerprint, cluster.nodes()[0].settings.node.secrets))

    def mounted(name):
        for file, content in namespace.secret("nodes").items():
            (tmp_path / file).write_bytes(content)
        return load_node(tmp_path / f"{name}.toml")

    def call(access, _address, _method, _path, _body):
        with one_at_a_time:
            node = mounted(access.nodes[0][0])
        working = [each for each in node.settings.admin_tokens if fingerprint(each) not in revoked]
        if access.token not in working:
            is_locked = not working and access.token in node.settings.admin_tokens
            raise AdminError("unauthorized", "refused", reason=ALL_REVOKED * is_locked)
        loaded = {"loaded": local_fingerprints(node)}
        tokens = {"revision": node.settings.node.token_revision, "revoked": len(revoked)}
        return {"fingerprints": list(revoked), **loaded, "process": loaded, "tokens": tokens}

    one_at_a_time = threading.Lock()
    monkeypatch.setattr("ticketing.operate.credentials.reload.call", call)
    assert tidy(cluster).code == 0
    settings = mounted("node-3").settings.node
    assert set(settings.listed_revoked) == revoked
    assert revoked.isdisjoint(map(fingerprint, settings.secrets))
    assert (
        tomllib.loads(namespace.secret("client")["client.toml"].decode())["token"] in settings.client_tokens
    )
