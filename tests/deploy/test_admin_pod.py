"""The chart's admin pod, with a dictionary in place of the Kubernetes API and without running nodes."""

import base64
import datetime
import json
import time
import tomllib

import msgspec
import pytest
from cryptography import x509

from tests.deploy.generate import init, pod_hosts
from ticketing.admin.diagnosis import ClusterState, Diagnosis
from ticketing.admin.errors import AdminError
from ticketing.cli.credentials.delivery import delivery_for
from ticketing.cli.errors import CommandFailed
from ticketing.cli.procedures import admin_pod
from ticketing.config import replacement
from ticketing.config.credentials.certificate_files import host_names, renew_certificates, signing_ca
from ticketing.config.directory.cluster import ClusterDirectory
from ticketing.config.issuing import make_ca, make_node_certificate
from ticketing.config.load import load_node
from ticketing.deploy.kubernetes import CHART_VALUES, api, secrets, store
from ticketing.inputs.problems import ConfigError
from ticketing.node.settings import NodeList

pytestmark = pytest.mark.slow


class Namespace:
    """The objects of the release `locks`, by name."""

    def __init__(self, directory, monkeypatch):
        self.objects, self.writes, self.skips = {}, [], 0
        self._directory, self._monkeypatch, self._pods = directory, monkeypatch, 0
        monkeypatch.setattr(api, "get", lambda path: self.objects.get(path.rpartition("/")[2]))
        monkeypatch.setattr(api, "apply", self._write)
        monkeypatch.setattr(api, "merge", self._merge)
        monkeypatch.setattr(api, "KUBELET_DELAY_S", 0)
        monkeypatch.setattr(admin_pod, "_serve_at_once", self._skip)
        monkeypatch.setattr(admin_pod, "_until_done", lambda step: step())

    def _write(self, path, value, **_):
        self.writes.append(name := path.rpartition("/")[2])
        self.objects[name] = value | {"metadata": {"resourceVersion": str(len(self.writes))}}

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
        defaults |= {"name": "locks", "namespace": "shop", "cluster_domain": "local", "gateway_hosts": []}
        release = store.Release(
            settings=store.Settings(settings or {}, json.dumps(settings)), **defaults | {"nodes": 3} | values
        )
        self._monkeypatch.setenv(CHART_VALUES, msgspec.json.encode(release).decode())
        self._pods += 1
        (home := self._directory / f"pod-{self._pods}").mkdir()
        admin_pod.apply_values(release, home / "cluster", print)
        return ClusterDirectory(home / "cluster")


@pytest.fixture
def namespace(tmp_path, monkeypatch):
    return Namespace(tmp_path, monkeypatch)


def renew(cluster):
    with cluster.lock():
        cluster.commit(renew_certificates(cluster.nodes(), signing_ca(cluster.root)))
        delivery_for(cluster).publish()


def test_credentials_are_made_once_and_only_their_maker_skips_the_wait(namespace):
    cluster = namespace.start_pod()
    assert (namespace.writes[0], namespace.skips) == ("locks-cluster", 1)
    assert namespace.objects["locks"]["spec"] == {"minAvailable": 2}
    assert (cluster.root / "ca/ca.key").read_bytes() not in namespace.secret("nodes").values()
    namespace.writes.clear()
    namespace.start_pod()
    assert (set(namespace.writes), namespace.skips) == ({"locks"}, 1)


def test_credentials_of_the_user_never_skip_the_wait(namespace, tmp_path, monkeypatch):
    monkeypatch.setattr(admin_pod, "CREDENTIALS_MOUNT", tmp_path)
    for key in ("client-token", "admin-token"):
        (tmp_path / key).write_text(f"the-users-{key}\n")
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
        return tomllib.loads(files["node-3.toml"].decode())["log"], json.loads(files["settings"])

    debug = {"log": {"level": "debug"}}
    namespace.start_pod(debug)
    with pytest.raises(ConfigError, match=r"settings\.log\.level: must be one of"):
        namespace.start_pod({"log": {"level": "loud"}})
    assert published() == (debug["log"], debug)
    namespace.objects["locks-nodes"]["data"]["node-3.tokens.toml"] = ""
    namespace.start_pod()
    assert published() == ({}, None)
    assert "node-3.tokens.toml" not in namespace.secret("nodes")


def test_budget_follows_the_voters_when_the_chart_has_fewer_pods(namespace):
    namespace.start_pod(nodes=5)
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


def test_a_lost_or_damaged_directory_does_not_replace_the_credentials(namespace):
    namespace.start_pod()
    namespace.writes.clear()
    namespace.objects["locks-cluster"]["data"] = {}
    with pytest.raises(ConfigError, match="has no valid"):
        namespace.start_pod()
    del namespace.objects["locks-cluster"]
    with pytest.raises(ConfigError, match="locks-cluster is missing"):
        namespace.start_pod()
    assert namespace.writes == []


def test_gateway_and_prometheus_get_only_what_they_need(namespace):
    cluster = namespace.start_pod(gateway=True, gateway_hosts=["locks-gateway"], monitoring=True)
    gateway = namespace.secret("gateway")
    assert "token" not in tomllib.loads(gateway["client.toml"].decode())
    assert host_names(x509.load_pem_x509_certificate(gateway["tls.crt"])) == ["locks-gateway"]
    ((token, _),) = cluster.nodes()[0].settings.read_only_tokens
    assert namespace.secret("monitoring")["token"] == token.encode()
    assert token.encode() in namespace.secret("nodes")["node-1.tokens.toml"]
    renew(cluster)
    assert namespace.secret("gateway")["tls.crt"] != gateway["tls.crt"]


def test_certificate_of_the_user_must_list_every_pod_and_is_read_in_place(namespace, tmp_path, monkeypatch):
    for module in (admin_pod, secrets, store):
        monkeypatch.setattr(module, "TLS_MOUNT", tmp_path)
    now, hosts = (
        datetime.datetime.now(datetime.UTC),
        [f"locks-node-{n}.locks.shop.svc.local" for n in (1, 2, 3)],
    )
    ca = make_ca("issuer", now)

    def issue(names):
        files = (ca.certificate, *make_node_certificate(ca, "nodes", names, now))
        for name, content in zip(("ca.crt", "tls.crt", "tls.key"), files, strict=True):
            (tmp_path / name).write_bytes(content)

    issue(hosts[:2])
    with pytest.raises(ConfigError, match="locks-node-3"):
        namespace.start_pod(own_certificate=True)
    issue(hosts)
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


@pytest.mark.parametrize(
    ("states", "left_s", "ended"),
    [
        (["NO_RESPONSE", "WAITING_FOR_LEASES", "WAITING_FOR_LEASES"], 60, 1),
        (["SERVING", "WAITING_FOR_LEASES"], 60, 0),
        (["WAITING_FOR_LEASES"], 0, 0),
    ],
)
def test_only_the_first_wait_is_ended_and_only_in_time(tmp_path, monkeypatch, states, left_s, ended):
    calls, diagnoses = [], (Diagnosis(ClusterState[state], "", "") for state in states)
    monkeypatch.setattr(admin_pod, "fetch_statuses", lambda _: [])
    monkeypatch.setattr(admin_pod, "diagnose_replies", lambda _: next(diagnoses))
    monkeypatch.setattr(admin_pod, "end_quarantine", lambda *arguments: calls.append(arguments))
    admin_pod._serve_at_once(init(tmp_path, pod_hosts()), time.monotonic() + left_s)
    assert len(calls) == ended
