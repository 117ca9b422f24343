"""Invalid and expiring certificates on real nodes: reports, warnings and recovery."""

import asyncio
import datetime
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.support.cluster import Cluster, CommandResult, NodeProcess, run_ticketing
from tests.support.fixtures import MakeCluster, OpenSession
from tests.support.waiting import until, until_async
from ticketing import TicketBroker
from ticketing.operate.api_client.client import AdminAccess, call
from ticketing.operate.api_client.errors import AdminError
from ticketing.operate.config.issuing import NODE_DAYS, Pem, make_ca, make_node_certificate

pytestmark = [pytest.mark.process, pytest.mark.slow]

HOSTS = ("127.0.0.1", "localhost", "::1")
REFUSED, UNHEALTHY = 8, 9
Issue = Callable[[Pem], Pem]


def ago(days: float) -> datetime.datetime:
    return datetime.datetime.now(datetime.UTC) - datetime.timedelta(days=days)


def expired(ca: Pem) -> Pem:
    return make_node_certificate(ca, "node", HOSTS, ago(NODE_DAYS + 3))


def not_yet_valid(ca: Pem) -> Pem:
    return make_node_certificate(ca, "node", HOSTS, ago(-10))


def for_another_host(ca: Pem) -> Pem:
    return make_node_certificate(ca, "node", ("elsewhere.example",), ago(0))


def from_another_ca(_ca: Pem) -> Pem:
    return make_node_certificate(make_ca("somebody else", ago(0)), "node", HOSTS, ago(0))


FAULTS: dict[str, tuple[Issue, str]] = {
    "expired": (expired, "certificate has expired"),
    "not yet valid": (not_yet_valid, "certificate is not yet valid"),
    "wrong name": (for_another_host, "IP address mismatch, certificate is not valid for '127.0.0.1'"),
    "wrong ca": (from_another_ca, "unable to get local issuer certificate"),
}


def cluster_ca(cluster: Cluster) -> Pem:
    folder = cluster.folder / "ca"
    return Pem((folder / "ca.pem").read_bytes(), (folder / "ca.key").read_bytes())


def install(node: NodeProcess, pair: Pem) -> None:
    (node.folder / "tls" / "node.key").write_bytes(pair.key)
    (node.folder / "tls" / "node.pem").write_bytes(pair.certificate)


async def load_certificate(cluster: Cluster, node: NodeProcess, ends: datetime.datetime) -> None:
    issued = ends - datetime.timedelta(days=NODE_DAYS)
    install(node, make_node_certificate(cluster_ca(cluster), "node", HOSTS, issued))
    node.signal(1)
    await node.logged("certificate ends soon")


async def command(cluster: Cluster, *words: str | Path) -> CommandResult:
    result = await asyncio.to_thread(
        run_ticketing, *words, "--config", cluster.folder / "client.toml", folder=cluster.folder
    )
    assert "Traceback" not in result.error
    return result


def findings(result: CommandResult, check: str) -> list[dict[str, Any]]:
    return [found for found in json.loads(result.out)["findings"] if found["check"] == check]


@pytest.fixture
async def cluster(make_cluster: MakeCluster) -> Cluster:
    made = make_cluster(options=["--tls"])
    made.start()
    await made.wait_healthy()
    return made


async def test_peers_clients_and_operators_report_an_invalid_certificate(
    cluster: Cluster,
) -> None:
    leader = await cluster.leader()
    bad = cluster.others(leader)[0]
    good = cluster.others(bad)
    for name, (issue, reason) in FAULTS.items():
        install(bad, issue(cluster_ca(cluster)))
        bad.kill()
        marks = {node.place: node.log.stat().st_size for node in cluster.nodes}
        bad.start()

        def lines(node: NodeProcess, event: str, marks: dict[str, int] = marks) -> list[str]:
            with node.log.open("rb") as log:
                log.seek(marks[node.place])
                return [row for row in log.read().decode().splitlines() if event in row]

        for node in good:  # peers that dial it
            await until(lambda: lines(node, "TLS with a peer failed"), f"{name}: {node.place} logs the error")  # noqa: B023
            assert reason in lines(node, "TLS with a peer failed")[0], name
        await until(lambda: lines(bad, "certificate unfit"), f"{name}: it logs its own error")
        assert reason in lines(bad, "certificate unfit")[0], name

        refused = await command(cluster, "acquire", "k", "--addr", bad.client, "--wait", "1")  # a client
        assert refused.status == REFUSED, (name, refused)
        (line,) = [row for row in refused.error.splitlines() if bad.client in row]
        assert reason in line, (name, line)

        checked = await command(cluster, "status", "--check", "-o", "json")  # an operator
        assert checked.status == UNHEALTHY, (name, checked)
        (fault,) = [row for row in json.loads(checked.out)["faults"] if row.startswith(bad.place)]
        assert reason in fault, (name, fault)

        seen = findings(await command(cluster, "doctor", "-o", "json"), "certificates")
        wrong = {found["subject"] for found in seen if found["verdict"] == "fail"}
        assert {bad.client, str(bad.folder / "tls" / "node.pem")} <= wrong, (name, seen)
    install(bad, make_node_certificate(cluster_ca(cluster), "node", HOSTS, ago(0)))
    await cluster.wait_healthy()  # it reads the files as soon as they change


async def test_expiry_is_announced(cluster: Cluster) -> None:
    leader = await cluster.leader()
    assert json.loads((await command(cluster, "status", "--check", "-o", "json")).out)["warnings"] == []
    install(leader, make_node_certificate(cluster_ca(cluster), "node", HOSTS, ago(NODE_DAYS - 5)))
    leader.signal(1)
    await until(lambda: "certificate ends soon" in leader.log.read_text(), "the expiry warning")
    result = await command(cluster, "status", "--check", "-o", "json")
    assert result.status == UNHEALTHY, result
    assert json.loads(result.out)["faults"] == []
    assert [item["code"] for item in json.loads(result.out)["findings"]] == ["certificate_expiring"]
    doctor = await command(cluster, "doctor", "-o", "json")
    assert doctor.status == 0, "expiry is only a warning"
    warned = [found for found in findings(doctor, "certificates") if found["verdict"] == "warn"]
    assert {found["subject"] for found in warned} >= {leader.place, leader.client}
    assert all("in 4 days" in found["detail"] for found in warned)
    shown = await asyncio.to_thread(
        run_ticketing, "cert", "show", "--check", "--dir", cluster.folder, folder=cluster.folder
    )
    assert shown.status == UNHEALTHY, shown


async def test_expired_certificates_are_rotated_without_losing_a_lock(
    cluster: Cluster, open_session: OpenSession
) -> None:
    leader = await cluster.leader()
    session = await open_session(leader)
    held = await session.acquire(b"held", 0, 250)
    # A reload rejects an expired certificate, so these must expire while they are in use.
    ends = datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=8)
    for node in (*cluster.others(leader), leader):  # In this order, no certificate outlasts the leader's.
        await load_certificate(cluster, node, ends)
    await until(lambda: datetime.datetime.now(datetime.UTC) > ends, "they expire")
    await until(
        lambda: all("certificate unfit" in node.log.read_text() for node in cluster.nodes),
        "all nodes log the expiry",
    )
    assert (await session.extend(held.token, 250, b"held")).what == "X", "open connections survive expiry"
    for words in (("acquire", "k", "--wait", "1"), ("status",)):
        refused = await command(cluster, *words)
        assert "error: a certificate has expired" in refused.error, refused
        assert "hint: run `ticketing cert rotate`" in refused.error, refused
    probe = AdminAccess((), "", "insecure-skip-verify")
    with pytest.raises(AdminError, match="HTTP status 503"):
        await asyncio.to_thread(call, probe, leader.admin, "GET", "/readyz")

    renewed = await asyncio.to_thread(
        run_ticketing, "cert", "rotate", "--dir", cluster.folder, folder=cluster.folder
    )
    assert renewed.status == 0, renewed

    async def fresh() -> bool:
        return (await command(cluster, "acquire", "k", "--wait", "5", "--", "true")).status == 0

    await until_async(fresh, "new connections are accepted", within_s=20)
    session = await open_session(await cluster.leader())  # The first node to be renewed may have taken over.
    assert (await session.release(held.token, b"held")).what == "R"


async def test_no_call_fails_while_one_leader_after_another_loses_its_certificate(cluster: Cluster) -> None:
    tokens: list[int] = []
    last_leader, done = asyncio.Event(), asyncio.Event()

    async def take_turn(broker: TicketBroker) -> None:
        async with broker.lock("busy", wait=30) as ticket:
            tokens.append(ticket.token)
            await asyncio.sleep(0.02)

    async def load(broker: TicketBroker) -> None:
        while not done.is_set():
            await take_turn(broker)

    async def new_clients() -> None:
        while not last_leader.is_set():
            async with TicketBroker.from_config(cluster.folder) as newcomer:
                await take_turn(newcomer)
            await asyncio.sleep(1)

    async def run_out(node: NodeProcess) -> None:
        await load_certificate(cluster, node, ago(0) + datetime.timedelta(seconds=6))
        await node.logged("certificate unfit")

    async with (
        TicketBroker.from_config(cluster.folder) as broker,
        broker.lock("held", wait=30, lease=15) as held,
        asyncio.TaskGroup() as tasks,
    ):
        for _ in range(3):
            tasks.create_task(load(broker))
        arrivals = tasks.create_task(new_clients())
        valid = list(cluster.nodes)
        for _ in range(2):
            leader = await cluster.leader(valid)
            await run_out(leader)
            log = leader.log.read_text()
            assert log.index('"transferring leadership"') < log.index('"certificate unfit"')
            valid.remove(leader)
        last = await cluster.leader(valid)
        await last.logged("peer certificate invalid", of=leader.place)
        assert f"{leader.place} still votes" in (await command(cluster, "status", "--json")).out
        assert f"{leader.place} avoids leading" in (await command(cluster, "events")).out
        last_leader.set()
        await arrivals

        await run_out(last)
        turns = len(tokens)
        await until(lambda: len(tokens) > turns + 20, "connected clients are still served")
        assert '"transferring leadership"' not in last.log.read_text()
        assert held.conservative_remaining() > 0
        done.set()
    assert tokens == sorted(set(tokens))


async def test_a_node_keeps_leading_if_its_certificate_only_omits_its_admin_host(
    make_cluster: MakeCluster,
) -> None:
    cluster = make_cluster(options=["--tls"])
    chosen = cluster.nodes[0]
    by_name = chosen.admin.replace("127.0.0.1", "localhost")
    for node in cluster.nodes:
        node.config.write_text(node.config.read_text().replace(chosen.admin, by_name))
    install(chosen, make_node_certificate(cluster_ca(cluster), "node", ("127.0.0.1",), ago(0)))
    cluster.start()
    await chosen.logged("certificate unfit")
    leader = await cluster.wait_healthy()
    if leader is not chosen:
        await leader.admin_request("POST", "/v1/transfer", {"to": chosen.place})
    await chosen.logged("serving")
    await asyncio.sleep(2)  # An unfit leader would hand over meanwhile.
    assert '"transferring leadership"' not in chosen.log.read_text()
