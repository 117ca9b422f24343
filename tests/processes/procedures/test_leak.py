"""Leaks and rotations, on real nodes. Each host has a loopback address and a directory, which `ssh` writes to."""

import asyncio
import contextlib
import datetime
import os
import re
import shutil
import ssl
from pathlib import Path

import pytest

from tests.support.cli_in_process import run
from tests.support.cluster import NodeProcess, free_client_port, run_ticketing
from tests.support.runbook import commands
from tests.support.waiting import until, until_async
from tests.support.wire import SessionClosedError, WireSession
from ticketing import TicketBroker
from ticketing.operate.config.credentials.certificate_files import signing_ca
from ticketing.operate.config.issuing import make_node_certificate
from ticketing.operate.config.load import load_node
from ticketing.protocol.fields import split_address

pytestmark = [pytest.mark.process, pytest.mark.slow]

A, COMPROMISED, C, SPARE = (f"127.0.0.{number}" for number in range(11, 15))
RESTART_EXIT = 13
SSH = """#!/bin/sh
while [ "$1" != -- ]; do shift; done
sed "s|^dir=/var/lib/ticketing|dir=$(dirname "$0")/${2#*@}|; s|^owner=.*|owner=$(id -un)|" | sh -eus
"""


def abort(writer):
    """The stack must keep the writer itself, because the garbage collector would close its connection."""
    writer.transport.abort()


class Site:
    """The operator's machine, and hosts whose nodes have a supervisor."""

    def __init__(self, folder, stack):
        self.folder, self.root, self.stack = folder, folder / "ticketing-cluster", stack
        self.nodes = {}

    async def run(self, command, code=0):
        return await asyncio.to_thread(run, self.folder, command.removeprefix("ticketing "), code)

    async def run_process(self, command):
        """The commands for locks handle signals, so they cannot run in a thread."""
        done = await asyncio.to_thread(run_ticketing, *command.split(), folder=self.folder, within_s=90)
        assert done.status == 0, done
        return done.out

    def start(self, host):
        if host not in self.nodes:
            self.nodes[host] = NodeProcess(next((self.folder / host).iterdir()))
        node = self.nodes[host]
        node.start()

        async def supervise():
            while await node.ended(600) == RESTART_EXIT:
                node.start()

        self.stack.callback(node.end)
        self.stack.callback(asyncio.create_task(supervise()).cancel)

    async def wait_healthy(self):
        async def healthy():
            await asyncio.sleep(0.3)
            return (await self.run("status -o json", None)).get("faults") == []

        await until_async(healthy, "the cluster is healthy", 90)

    def trust(self):
        return ssl.create_default_context(cafile=self.root / "ca/ca.pem")

    async def connect(self, address, tls):
        reader, writer = await asyncio.open_connection(*split_address(address), ssl=tls)
        self.stack.callback(abort, writer)
        return reader, writer

    async def stream(self, host, token):
        """Return an open event stream, or None if the node refuses the token."""
        reader, writer = await self.connect(self.nodes[host].admin, self.trust())
        head = f"Host: x\r\nAuthorization: Bearer {token}\r\nConnection: close"
        writer.write(f"GET /v1/events HTTP/1.1\r\n{head}\r\n\r\n".encode())
        return {b"200": reader, b"401": None}[(await reader.readline()).split()[1]]

    async def session(self, host, token):
        """Return an open session, or None if the node refuses the token."""
        try:
            session = await WireSession.open(self.nodes[host].client, token, tls=self.trust(), within_s=30)
        except SessionClosedError as error:
            if "auth_failed" not in str(error):
                raise
            return None
        self.stack.push_async_callback(session.close)
        return session

    async def peer_port_accepts(self, host, files):
        tls = self.trust()
        tls.maximum_version = ssl.TLSVersion.TLSv1_2  # In 1.3, a refusal comes only after the handshake.
        tls.load_cert_chain(files.certificate, files.key)
        try:
            await self.connect(self.nodes[host].peer, tls)
        except ssl.SSLError, ConnectionResetError:
            return False
        return True

    def peer_links(self):
        """Return the inodes of the established sockets that the peer ports have accepted."""
        ports = tuple(f":{split_address(node.peer)[1]:04X}" for node in self.nodes.values())
        rows = map(str.split, Path("/proc/net/tcp").read_text().splitlines())
        return {row[9] for row in rows if row[1].endswith(ports) and row[3] == "01"} - {"0"}

    async def follow(self, title):
        """Run a step's commands, for each named token, and remove the other tokens that a rotation lists."""
        *_, remove = (line.command for line in commands("close-a-leak", "2. Take back control"))
        for host, line in commands("close-a-leak", title):
            if host != "ops":
                self.start(SPARE)
            elif line != remove:
                for command in dict.fromkeys((line, line.replace("billing", "support"))):
                    output = await self.run(command.replace("d.example", SPARE))
                    for kind, other in re.findall(r"Other (\w+) tokens remain valid: (\w+)", output):
                        await self.run(remove.replace("FINGERPRINT", other).replace("admin", kind))
        return output


@pytest.fixture
async def site(tmp_path, monkeypatch):
    (tmp_path / "ssh").write_text(SSH)
    (tmp_path / "ssh").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    async with contextlib.AsyncExitStack() as stack:
        made, hosts = Site(tmp_path, stack), (A, COMPROMISED, C)
        options = f"--host {' --host '.join(hosts)} --client-port {free_client_port(3)}"
        await made.run(f"init --nodes 3 --tls --ssh-user root {options}")
        await made.run("config push")
        for host in hosts:
            made.start(host)
        await made.wait_healthy()
        yield made


async def test_every_old_credential_is_refused_and_every_old_connection_closed(site):
    for options in ("--name billing", "--name support --read-only", "--kind admin"):
        await site.run(f"token add {options}")
    await site.run("config push")
    leaked = shutil.copytree(site.root, site.folder / "leaked")
    old = [load_node(folder).settings for folder in leaked.glob("node-*")]
    client_tokens = [*old[0].node.client_tokens, *dict(old[0].node.named_tokens)]
    admin_tokens = [*old[0].admin_tokens, *dict(old[0].read_only_tokens)]
    assert (len(client_tokens), len(admin_tokens)) == (2, 3)

    async def try_all(attempt, credentials):
        return await asyncio.gather(*(attempt(host, each) for host in (A, C, SPARE) for each in credentials))

    # The compromised host stays reachable over SSH, so that a push to it would show.
    lost = site.nodes[COMPROMISED]
    lost.kill()
    files = {path: path.read_bytes() for path in lost.folder.rglob("*") if path.is_file()}
    held = (await site.run_process("acquire seat --lease 250 --wait 60")).split()[0]
    await site.follow("1. Cut off access")

    links, streams = site.peer_links(), await try_all(site.stream, admin_tokens)
    assert all((links, *streams))
    await site.follow("2. Take back control")
    assert links.isdisjoint(site.peer_links())

    site.nodes[C].terminate()
    await site.nodes[C].ended(60)
    await site.run("cert rotate --ca", 9)
    site.start(C)
    await site.wait_healthy()
    links, sessions = site.peer_links(), await try_all(site.session, client_tokens)
    streams += await try_all(site.stream, admin_tokens[-1:])
    assert all(
        (links, *sessions, *streams, *await try_all(site.peer_port_accepts, [each.tls for each in old]))
    )
    await site.run_process(f"extend seat {held} --lease 250")
    await site.follow("3. Replace the CA")
    assert links.isdisjoint(site.peer_links())
    assert not re.search("still accepts|unfinished", await site.follow("4. Replace the tokens"))
    await until(lambda: not any(session.is_open for session in sessions), "the old sessions close")

    await asyncio.wait_for(asyncio.gather(*(each.read() for each in streams), return_exceptions=True), 30)
    assert not any(await try_all(site.session, client_tokens))
    assert not any(await try_all(site.stream, admin_tokens))
    assert not any(await try_all(site.peer_port_accepts, [each.tls for each in old]))
    assert files == {path: path.read_bytes() for path in files}
    for bundle in (site.root / "ca/ca.pem", *site.root.glob("tokens/*/*.pem")):
        assert (leaked / "ca/ca.pem").read_text() not in bundle.read_text()
    await site.run_process(f"release seat {held}")
    await site.run_process("acquire invoice --config ticketing-cluster/tokens/billing")

    # Under a company's CA, the old host's certificate stays valid. Its peer secret must then keep it out.
    pair = make_node_certificate(
        signing_ca(site.root), "node-2", [COMPROMISED], datetime.datetime.now(datetime.UTC)
    )
    (lost.folder / "tls/node.pem").write_bytes(pair.certificate)
    (lost.folder / "tls/node.key").write_bytes(pair.key)
    shutil.copy(site.root / "ca/ca.pem", lost.folder / "tls")
    lost.log.unlink()
    lost.start()
    await until(lambda: "wrong_secret" in lost.log.read_text(), "the old peer secret is refused", 60)
    for host in (A, C, SPARE):
        assert set(old[0].node.peer_secrets).isdisjoint(
            load_node(site.nodes[host].folder).settings.node.peer_secrets
        )


async def test_rotations_under_load_lose_no_lock_and_an_old_copy_still_revokes(site):
    old_copy = shutil.copytree(site.root, site.folder / "old-copy")
    await site.run("token add --name billing")
    tokens, stop = [], asyncio.Event()

    async def sell(broker):
        while not stop.is_set():
            async with broker.lock("seat", wait=120, lease=120) as ticket:
                tokens.append(ticket.token)
                await asyncio.sleep(0.05)

    async def sale_goes_on():
        sold = len(tokens)
        await until(lambda: len(tokens) > sold + 4, "the sale goes on", 60)

    async with (
        TicketBroker.from_config(site.root) as own,
        TicketBroker.from_config(site.root / "tokens/billing") as team,
        own.lock("held", lease=120) as first,
        team.lock("held-by-team", lease=120) as second,
        asyncio.TaskGroup() as sellers,
    ):
        for broker in (own, own, team, team):
            sellers.create_task(sell(broker))
        for words in (
            "token rotate",
            "token rotate --name billing",
            "token rotate --kind admin",
            "cert rotate --ca",
        ):
            await site.run(words)
            await site.run(f"{words} --finish --yes")
            await sale_goes_on()
        await site.run("token rotate --kind peer")
        for ticket in (first, second):
            assert await ticket.extend()
        stop.set()
    assert tokens == sorted(set(tokens))

    leaked = dict(load_node(site.root / "node-1").settings.node.named_tokens).popitem()[0]
    session = await site.session(A, leaked)
    # This copy shares no admin token and no CA with the nodes any more.
    revoke = f"token remove billing --yes --config {old_copy}"
    hint = re.search(r"`ticketing (config pull.*?)`", " ".join((await site.run(revoke, 9)).split()))[1]
    await site.run(f"{hint} --yes --config {old_copy}")  # A pipe gets hints without paths.
    await site.run(revoke)
    assert await asyncio.wait_for(session.over, 30) == "Eauth_failed"
    assert not any(await asyncio.gather(*(site.session(host, leaked) for host in site.nodes)))
