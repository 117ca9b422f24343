"""The real node behind the real shell: one standalone, and three that form a domain over mutual TLS."""

import asyncio
import contextlib
import io
import json
import socket
import ssl
import struct
import time
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest

from tests.support.certificates import Authority
from tests.support.legacy_client import TOKEN, Client
from ticketing.server.node.node import Node
from ticketing.server.node.settings import NodeSettings, NodeSpec
from ticketing.server.service import Listeners, Service
from ticketing.server.shell.log import Log
from ticketing.server.shell.settings import ServerSettings, TlsFiles
from ticketing.server.shell.state_dir import read_state

Run = Callable[[Any], Any]


@contextlib.asynccontextmanager
async def running(settings: ServerSettings) -> AsyncIterator[Service]:
    log = Log(io.StringIO(), form="text")
    facts = read_state(settings.state_dir)
    settings = ServerSettings(
        node=facts.applied_to(settings.node),
        listen_client=settings.listen_client,
        listen_peer=settings.listen_peer,
        state_dir=settings.state_dir,
        tls=settings.tls,
    )
    service = Service(settings, Listeners(settings), log, Node, descriptors=1024)
    service.start()
    try:
        yield service
    finally:
        await service.close()
        log.close()


def write_permit(state: Path) -> None:
    permit = {"permit": "one permit", "made_ms": time.time_ns() // 1_000_000}
    (state / "permit.json").write_text(json.dumps(permit))


def test_a_standalone_node_grants_and_releases(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        place = NodeSpec("node-1", "127.0.0.1:0", "", "")
        node = NodeSettings(
            place="node-1",
            places=(place,),
            standalone=True,
            client_tokens=(TOKEN,),
        )
        write_permit(tmp_path)
        settings = ServerSettings(node=node, listen_client="127.0.0.1:0", state_dir=tmp_path)
        async with running(settings) as service:
            address = service.spec.client.encode()
            client, banner = await Client.dial(service.spec.client)
            assert b"+n=" + address in banner
            await client.led_by(address)
            client.acquire(b"seat", wait=5, lease=30)
            token = await client.granted(b"seat")
            released = b"R" + struct.pack(">Q", token) + b"seat\n"
            client.writer.write(released)
            assert await client.reader.readexactly(len(released)) == released
            service.node.begin_stop()
            assert await client.line() == b"Eshutting_down\n"
            client.writer.close()
            assert (await service.run()).status == 0

    on_loop(scenario())


@pytest.mark.costly(quick=1)
def test_three_nodes_form_a_domain_over_mutual_tls_and_one_serves(
    on_loop: Run, tmp_path: Path, authority: Authority
) -> None:
    async def scenario() -> None:
        async with contextlib.AsyncExitStack() as stack:
            services = [
                await stack.enter_async_context(running(settings))
                for settings in cluster(tmp_path, authority)
            ]
            addresses = [service.spec.client for service in services]
            token = await first_grant(addresses, authority.client_context())
            assert token >= 1 << 20
            for service in services:
                service.node.begin_stop(force=True)
            for service in services:
                assert (await service.run()).status == 0
        records = [json.loads((tmp_path / f"node-{n}" / "record.json").read_text()) for n in (1, 2, 3)]
        assert len({record["domain"] for record in records}) == 1

    on_loop(scenario())


async def first_grant(addresses: list[str], context: ssl.SSLContext) -> int:
    """Poll the nodes until one names itself as the leader, then acquire a lock there."""
    while True:
        for address in addresses:
            client, _ = await Client.dial(address, context)
            line = await client.line()
            if line == b"L" + address.encode() + b"\n":
                client.acquire(b"seat", wait=5, lease=30)
                token = await client.granted(b"seat")
                client.writer.close()
                return token
            client.writer.close()
        await asyncio.sleep(0.02)


def cluster(folder: Path, authority: Authority) -> list[ServerSettings]:
    files: TlsFiles = authority.issue("cluster", "127.0.0.1")
    with contextlib.ExitStack() as stack:
        held = [stack.enter_context(socket.socket()) for _ in range(6)]
        for sock in held:
            sock.bind(("127.0.0.1", 0))
        free = [f"127.0.0.1:{sock.getsockname()[1]}" for sock in held]
    places = tuple(NodeSpec(f"node-{n}", free[n - 1], free[n + 2], "") for n in (1, 2, 3))
    settings = []
    for place in places:
        state = folder / place.name
        state.mkdir()
        write_permit(state)
        node = NodeSettings(
            place=place.name,
            places=places,
            client_tokens=(TOKEN,),
            peer_secrets=(b"a peer secret of some length",),
            cluster="digest",
        )
        settings.append(
            ServerSettings(
                node=node,
                listen_client=place.client,
                listen_peer=place.peer,
                state_dir=state,
                tls=files,
            )
        )
    return settings
