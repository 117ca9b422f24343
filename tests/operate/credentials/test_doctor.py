import json
import socket
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.certificates import make_authority
from tests.support.cli_in_process import RunCli
from tests.support.client_steps import slow_name_server
from tests.support.fake_admin import FakeAdmin, Reply, Request, error, node_status
from tests.support.threaded_server import ThreadedServer
from tests.support.tls_files import HOST, INVALID, VALID, write_tls_files
from ticketing.client.net.reasons import CHECK_PORT
from ticketing.common.inputs.client_file import Access, read_admin_file
from ticketing.operate.api_client.client import AdminAccess, diagnose_replies
from ticketing.operate.api_client.client import Reply as NodeReply
from ticketing.operate.api_client.errors import AdminError
from ticketing.operate.api_client.finding import Finding, failed
from ticketing.operate.config.directory.create import plan_cluster, write_cluster
from ticketing.operate.config.load import load_node
from ticketing.operate.credentials.diagnosis import token_standing
from ticketing.operate.diagnostics import checks
from ticketing.operate.diagnostics.port_probe import Probe, probe
from ticketing.server.shell.net.tls import server_context

NOW_MS = 1_796_051_000_000


@pytest.fixture(autouse=True)
def _fake_probe_and_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ticketing.operate.diagnostics.checks.probe", lambda *_: Probe("accepted"))
    monkeypatch.setattr("ticketing.cli.commands.doctor.time.time_ns", lambda: NOW_MS * 1_000_000)


def bad(found: list[Finding]) -> list[tuple[str, str, str]]:
    return [(finding.code, finding.subject, finding.level) for finding in found if finding.level != "ok"]


def test_healthy_cluster_prints_only_the_answer_and_the_totals(
    fake_admin: FakeAdmin, run_cli: RunCli
) -> None:
    code, out, err = run_cli("doctor")
    assert (code, err) == (0, "")
    assert out.endswith(" passed, 0 with warnings, 0 failed\n")
    assert out.startswith("After a power cut now, the cluster would need `ticketing form`")
    assert out.count("\n") == 2


def test_all_flag_and_json(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    code, out, _ = run_cli("doctor", "--all")
    assert code == 0
    assert "all run 2.0.0" in out
    code, out, _ = run_cli("doctor", "-o", "json")
    result = json.loads(out)
    assert (code, result["ok"], out.count("\n")) == (0, True, 1)
    assert set(result["findings"][0]) == {"check", "subject", "verdict", "detail", "hint"}
    assert {row["check"] for row in result["findings"]} >= {
        "config",
        "ports",
        "nodes",
        "versions",
        "clocks",
        "limits",
    }


def test_failures_and_warnings_are_reported(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    Path("admin.toml").chmod(0o644)
    fake_admin.statuses(node_status(1), node_status(2), None)
    code, out, err = run_cli("doctor")
    assert code == 9
    assert "(mode 0644)" in out
    assert out.splitlines()[-1].endswith("1 with warnings, 1 failed")
    assert json.loads(run_cli("doctor", "-o", "json")[1])["ok"] is False
    assert err == ""


def test_admin_file_is_optional(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    Path("admin.toml").unlink()
    code, out, _ = run_cli("doctor")
    assert code == 0
    assert "admin.toml: no such file" in out


def test_missing_configuration_exits_2(
    tmp_path: Path, run_cli: RunCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    assert run_cli("doctor")[0] == 2


def test_node_file_is_used_on_a_host(
    tmp_path: Path, run_cli: RunCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_cluster(plan_cluster(nodes=3, tls=False, client_port=61_000, now_ms=1), tmp_path / "c")
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path / "c/node-2")
    code, out, _ = run_cli("doctor", "-o", "json")
    result = json.loads(out)["findings"]
    assert code == 9
    assert {row["subject"] for row in result if row["check"] == "nodes"} == {
        "node-1",
        "node-2",
        "node-3",
        "cluster",
    }
    assert [row["verdict"] for row in result if row["check"] == "config"] == ["ok"]


ACCESS = Access(("10.0.0.1:5225",), "t", "off", Path("client.toml"))


@pytest.mark.parametrize(
    ("answer", "check", "detail"),
    [
        (Probe("auth_failed"), "tokens", "the client token is refused"),
        (Probe("tls", "certificate has expired"), "certificates", "TLS failed: certificate has expired"),
        (Probe("unreachable", "connection refused"), "ports", "connection refused"),
        (Probe("protocol", "not this"), "ports", "not this"),
        (Probe("too_many_sessions"), "ports", "has reached limits.sessions"),
        (Probe("auth_timeout"), "ports", "auth_timeout"),
    ],
)
def test_probe_failures_become_findings(
    monkeypatch: pytest.MonkeyPatch, answer: Probe, check: str, detail: str
) -> None:
    monkeypatch.setattr("ticketing.operate.diagnostics.checks.probe", lambda *_: answer)
    (found,) = checks.client_ports(ACCESS)
    assert (found.code, found.level) == (check, "fault")
    assert detail in found.problem


@pytest.mark.parametrize("name", ["TICKETING_TOKEN", "/x/client.toml"])
def test_refused_token_names_its_source(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    monkeypatch.setattr("ticketing.operate.diagnostics.checks.probe", lambda *_: Probe("auth_failed"))
    (found,) = checks.client_ports(ACCESS._replace(sources=(("token", name),)))
    assert name in str(found.remedy)


@pytest.mark.parametrize(("days", "verdict"), [(300, "ok"), (20, "warning"), (-3, "fault")])
def test_certificate_expiry(monkeypatch: pytest.MonkeyPatch, days: int, verdict: str) -> None:
    expires_ms = NOW_MS + days * 86_400_000 + 1000
    monkeypatch.setattr(
        "ticketing.operate.diagnostics.checks.probe", lambda *_: Probe("accepted", periods=((0, expires_ms),))
    )
    monkeypatch.setattr("time.time", lambda: NOW_MS / 1_000)
    assert [finding.level for finding in checks.client_ports(ACCESS)] == ["ok", verdict]


def replies(*statuses: dict[str, Any] | None) -> list[NodeReply]:
    return [
        NodeReply(f"node-{n}", f"a:{n}", own, None if own else AdminError("unreachable", "refused"))
        for n, own in enumerate(statuses, start=1)
    ]


@pytest.mark.parametrize("kind", ["client", "admin", "named", "read-only"])
def test_removed_token_is_reported_until_the_node_has_its_files(make_hosts, kind):
    hosts = make_hosts("manual")

    def found():
        answers = list(hosts._statuses(AdminAccess.of(read_admin_file(hosts.root / "admin.toml"))))
        findings = token_standing(hosts.root, [load_node(hosts.root / "node-1")], answers)
        return [finding for finding in findings if finding.level == "fault"]

    named = {"named": "--name team", "read-only": "--name team --read-only"}.get(kind)
    added = hosts.run(f"token add {named or f'--kind {kind}'}", None)["fingerprint"]
    assert found() == []
    hosts.copy_by_hand()
    hosts.run(f"token remove --yes {'team' if named else f'{added} --kind {kind}'}", None)
    (finding,) = found()
    assert (finding.subject, finding.level) == ("node-1", "fault")
    assert added in finding.problem
    assert "config push" in str(finding.remedy)
    hosts.copy_by_hand()
    assert found() == []


def test_node_errors_become_findings() -> None:
    process = {
        "certificate_fault": "does not name host-2",
        "reload_fault": "node.toml:3: is wrong",
        "client_connections_max": 800,
    }
    second = node_status(2, process=process, links={"missing": ["node-3"]}, version="2.0.0rc1")
    assert bad(checks.statuses(replies(node_status(1), second, node_status(3)))) == [
        ("certificates", "node-2", "fault"),
        ("config", "node-2", "fault"),
        ("limits", "node-2", "warning"),
        ("ports", "node-2", "fault"),
        ("versions", "nodes", "warning"),
    ]


def test_moved_node_is_not_missing() -> None:
    raft = {"term": "7", "redundancy": 1, "members": [{"place": "node-3", "linked": True}]}
    moved = node_status(2, links={"missing": ["node-3"]}, raft=raft)
    assert bad(checks.statuses(replies(node_status(1), moved, node_status(3)))) == []


@pytest.mark.parametrize("verdict", ["outside", "rate", "unclear", "unknown"])
def test_clock_offsets(verdict) -> None:
    leader = node_status(1)
    leader["clock"]["peers"][0]["verdict"] = verdict
    assert bad(checks.statuses(replies(leader, node_status(2), node_status(3)))) == [
        ("clocks", "leader", "fault")
    ]
    found = list(checks.clocks(replies(node_status(1), node_status(2), node_status(3)), NOW_MS + 9000))
    assert bad(found) == [("clocks", "this machine", "warning")]
    assert "+9.0 s" in found[-1].problem


def test_differing_secrets_are_reported_by_fingerprint(tmp_path: Path) -> None:
    folder = tmp_path / "c"
    cluster = plan_cluster(nodes=3, tls=False, now_ms=1)
    write_cluster(cluster, folder)
    access = ACCESS._replace(token=cluster.client_token)
    assert bad(checks.secrets([load_node(folder / f"node-{n}") for n in (1, 2, 3)], access, None)) == []
    file = folder / "node-2/node.toml"
    file.write_text(file.read_text().replace(cluster.client_token, "another-token-altogether"))
    nodes = [load_node(folder / f"node-{n}") for n in (1, 2, 3)]
    found = list(checks.secrets(nodes, access, None))
    assert bad(found) == [("tokens", "client tokens", "fault"), ("tokens", "client.toml", "fault")]
    assert cluster.client_token not in str(found)
    assert "node-2" in found[-1].problem
    found = list(checks.secrets(nodes, access._replace(sources=(("token", "TICKETING_TOKEN"),)), None))
    assert found[-1].problem == "TICKETING_TOKEN's token is not in the files of node-2"


@pytest.mark.parametrize(("slow_s", "verdict"), [(60, "ok"), (0, "warning")])
def test_unresolvable_and_slow_names(monkeypatch: pytest.MonkeyPatch, slow_s: int, verdict: str) -> None:
    slow_name_server(monkeypatch, 0)
    monkeypatch.setattr(checks, "_SLOW_LOOKUP_S", slow_s)
    found = checks.names(["10.0.0.1:5225", "gone.example:5225", "here.example:5225", "here.example:7225"])
    assert [(finding.subject, finding.level) for finding in found] == [
        ("gone.example", "fault"),
        ("here.example", verdict),
    ]


@pytest.fixture
def listener() -> Iterator[socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server


def answering(listener: socket.socket, *parts: bytes) -> str:
    def serve() -> None:
        connection, _ = listener.accept()
        with connection:
            for part in parts:
                connection.sendall(part)
                if part.startswith(b"TICKETING"):
                    connection.recv(100)

    threading.Thread(target=serve, daemon=True).start()
    return f"127.0.0.1:{listener.getsockname()[1]}"


BANNER = b"TICKETING/1+x+d=7.00112233445566ff+n=a:1 abcdefghijklmnopqrstuvwxyz\n"


@pytest.mark.parametrize(
    ("parts", "outcome"),
    [
        ([BANNER, b"La:1\n"], "accepted"),
        ([BANNER, b"Eauth_failed\n"], "auth_failed"),
        ([b"SSH-2.0-x\r\n"], "protocol"),
        ([], "protocol"),
    ],
)
def test_probe_outcomes(listener: socket.socket, parts: list[bytes], outcome: str) -> None:
    done = probe(answering(listener, *parts), "token", None)
    assert done.outcome == outcome
    if outcome == "accepted":
        assert (done.leader, done.domain) == ("a:1", "7.00112233445566ff")


def test_probe_distinguishes_timeout_from_refusal(listener: socket.socket) -> None:
    address = f"127.0.0.1:{listener.getsockname()[1]}"
    assert probe(address, "t", None, within_s=0.05) == Probe(
        "unreachable", f"timed out without a banner; {CHECK_PORT}"
    )
    listener.close()
    assert probe(address, "t", None).detail == "connection refused"


class TestReplicas:
    """Doctor compares the checksums of all members at one index."""

    def finding(self, run_cli: RunCli, code: int = 0) -> dict[str, Any]:
        ended, out, _ = run_cli("doctor", "-o", "json")
        assert ended == code
        (found,) = [row for row in json.loads(out)["findings"] if row["check"] == "state"]
        return found  # type: ignore[no-any-return]

    def test_equal_replicas_pass(self, fake_admin: FakeAdmin, run_cli: RunCli) -> None:
        found = self.finding(run_cli)
        assert (found["verdict"], found["subject"]) == ("ok", "replicas")
        assert found["detail"] == "node-1, node-2, node-3 are equal at index 40, 2 locks held"

    def test_differing_replica_fails(self, fake_admin: FakeAdmin, run_cli: RunCli) -> None:
        other = {"index": "40", "checksum": "ffffffffffffffff", "held": 2}
        fake_admin.on("GET", "/v1/checksum", other, "node-3")
        found = self.finding(run_cli, 9)
        assert found["verdict"] == "fail"
        assert "differ at index 40: node-1 00112233445566ff, " in found["detail"]
        assert "node-3 ffffffffffffffff" in found["detail"]

    def test_later_index_is_requested_under_load(self, fake_admin: FakeAdmin, run_cli: RunCli) -> None:
        asked_for: list[int] = []

        def busy(request: Request) -> Reply:
            """Each node is a little further than the one before, unless it can wait for the index."""
            at = int(request.query["at"])
            asked_for.append(at)
            now = 1000 + 10 * int(request.place[-1])
            return {"index": str(max(at, now)), "checksum": "00112233445566ff", "held": 2}

        fake_admin.on("GET", "/v1/checksum", busy)
        assert self.finding(run_cli)["verdict"] == "ok"
        assert asked_for[:3] == [40, 40, 40]
        assert len(set(asked_for[3:])) == 1
        assert asked_for[3] > 1030

    def test_incomparable_replicas_cause_a_warning(self, fake_admin: FakeAdmin, run_cli: RunCli) -> None:
        fake_admin.on(
            "GET", "/v1/checksum", {"index": "7", "checksum": "00112233445566ff", "held": 2}, "node-1"
        )
        found = self.finding(run_cli)
        assert found["verdict"] == "warn"
        fake_admin.on("GET", "/v1/checksum", error(404, "not_found", "nothing at /v1/checksum"), "node-1")
        found = self.finding(run_cli)
        assert found["verdict"] == "warn"
        assert "cannot be compared: node-1" in found["detail"]

    def test_single_member_is_not_compared(self, fake_admin: FakeAdmin, run_cli: RunCli) -> None:
        fake_admin.statuses(node_status(1), node_status(2, raft=None), node_status(3, raft=None))
        out = run_cli("doctor", "-o", "json")[1]
        assert "state" not in {row["check"] for row in json.loads(out)["findings"]}


def test_legacy_clients_cause_warnings():
    leader = node_status(1, sessions={"legacy": 2}, counters={"legacy_refused": 1})
    assert bad(checks.statuses(replies(leader, node_status(2), node_status(3)))) == [
        ("nodes", "cluster", "warning"),
        ("versions", "node-1", "warning"),
    ]


def test_diagnosis_and_its_advice_are_shown():
    down = replies(None, None, None)
    diagnosis = diagnose_replies(down)
    assert failed("nodes", "cluster", diagnosis.summary, diagnosis.advice) in checks.statuses(down)


@pytest.mark.parametrize("case", VALID + INVALID)
def test_doctor_applies_the_shared_certificate_check(tmp_path, case):
    write_cluster(plan_cluster(nodes=1, hosts=[HOST], now_ms=1), tmp_path)
    write_tls_files(tmp_path / "node-1/tls", case)
    (finding,) = checks.certificates([load_node(tmp_path / "node-1")])
    assert (finding.level == "fault") == (case in INVALID)


@pytest.mark.parametrize("easy_rsa", [False, True])
def test_doctor_accepts_a_served_chain(tmp_path, monkeypatch, request, easy_rsa):
    monkeypatch.setattr(checks, "probe", probe)
    files = make_authority(tmp_path, easy_rsa=easy_rsa).issue("node", "127.0.0.1")
    server = ThreadedServer(server_context(files.certificate, files.key))
    request.addfinalizer(server.stop)
    access = ACCESS._replace(addrs=(server.address,), token="", tls=str(files.ca))
    found = list(checks.client_ports(access))
    assert [(each.code, each.level) for each in found] == [("ports", "ok"), ("certificates", "ok")]


def test_a_node_that_is_too_old_gets_no_advice_to_finish_the_upgrade() -> None:
    old = node_status(2, version="1.10.0", cluster_version=None, configured_cluster_version=None)
    found = list(checks.statuses(replies(node_status(1), old, node_status(3))))
    assert any("node-2 runs 1.10.0" in str(each.problem) for each in found)
    assert not any("finish-upgrade" in str(each.remedy) for each in found)


OF_2_0 = {"cluster_version": 2, "configured_cluster_version": 2}


@pytest.mark.parametrize(
    ("common", "third", "advice"),
    [
        ({}, {}, None),
        ({"cluster_id": "0123456789ab"}, {}, None),
        ({"cluster_id": "0123456789ab"}, {"cluster_id": None}, "node-3 lacks the cluster ID"),
        ({}, {"configured_cluster_version": 2}, "node-3 lacks cluster version 3"),
        (OF_2_0, {}, "the cluster has no ID"),
        (OF_2_0, {"supported_cluster_version": None}, "upgrade node-3 to 3.0 first"),
        (dict.fromkeys(OF_2_0, 1), {}, "the cluster refuses weights"),
    ],
)
def test_the_advice_to_finish_the_upgrade_fits_the_nodes(common, third, advice) -> None:
    nodes = (node_status(1, **common), node_status(2, **common), node_status(3, **common | third))
    found = [
        str(each.message) for each in checks.statuses(replies(*nodes)) if "finish-upgrade" in str(each.remedy)
    ]
    assert [advice in text for text in found] == ([True] if advice else [])
