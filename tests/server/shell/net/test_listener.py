"""Binding addresses, and accepting when descriptors run out."""

import asyncio
import contextlib
import os
import resource
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest

from tests.server.scripted import BANNER, dial_client, scripted_server, settings_for
from ticketing.protocol.fields import split_address
from ticketing.server.service import Listeners
from ticketing.server.shell.net.listener import (
    Acceptor,
    ListenError,
    bind_all,
    close_all,
    join_address,
    port_of,
    source_of,
)

Run = Callable[[Any], Any]


@pytest.mark.parametrize(
    ("text", "host", "port"),
    [("127.0.0.1:0", "127.0.0.1", 0), ("[::1]:5225", "::1", 5225), ("node.example:1", "node.example", 1)],
)
def test_address_round_trips(text: str, host: str, port: int) -> None:
    assert split_address(text, allow_zero_port=True) == (host, port)
    assert join_address(host, port) == text


@pytest.mark.parametrize("text", ["", "127.0.0.1", ":80", "::1:80", "h:x", "h:65536", "h:-1", "h:٣"])
def test_malformed_address_is_rejected(text: str) -> None:
    with pytest.raises(ValueError):
        split_address(text, allow_zero_port=True)


@pytest.mark.parametrize(
    ("remote", "source"),
    [("10.0.0.1", "10.0.0.1"), ("::ffff:10.0.0.1", "10.0.0.1"), ("fe80::1%eth0", "fe80::1"), ("::1", "::1")],
)
def test_source_addresses_are_normalised(remote: str, source: str) -> None:
    assert source_of(remote) == source


def test_port_in_use_is_named() -> None:
    first = bind_all("client", "127.0.0.1:0")
    address = f"127.0.0.1:{port_of(first[0])}"
    with pytest.raises(ListenError) as caught:
        bind_all("peer", address)
    assert (
        str(caught.value)
        == f"peer address {address}: in use by another process; stop it or choose other ports"
    )
    assert not caught.value.configuration
    close_all(first)


@pytest.mark.parametrize("address", ["127.0.0.1:99999", "::1:80"])
def test_malformed_listen_address_is_a_configuration_error(address: str) -> None:
    with pytest.raises(ListenError) as caught:
        bind_all("client", address)
    assert caught.value.configuration
    assert "\n" not in str(caught.value)


@pytest.mark.parametrize("code", [socket.EAI_NONAME, socket.EAI_AGAIN])
def test_any_resolver_error_may_pass(monkeypatch: pytest.MonkeyPatch, code: int) -> None:
    def look_up(*_what: object, **_how: object) -> None:
        raise socket.gaierror(code, "failed")

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    with pytest.raises(ListenError, match=r"client address node\.example:1: failed") as caught:
        bind_all("client", "node.example:1")
    assert not caught.value.configuration


def test_port_can_be_rebound_during_time_wait() -> None:
    sockets = bind_all("client", "127.0.0.1:0")
    address = f"127.0.0.1:{port_of(sockets[0])}"
    with socket.create_connection(("127.0.0.1", port_of(sockets[0]))) as client:
        served, _ = sockets[0].accept()
        close_all(sockets)
        served.close()  # Closing first leaves this side in TIME_WAIT.
        assert client.recv(1) == b""
    close_all(bind_all("client", address))


def test_all_listeners_are_bound_or_none(tmp_path: Path) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        with socket.socket() as free:
            free.bind(("127.0.0.1", 0))
            client = free.getsockname()[1]
        settings = settings_for(tmp_path)
        settings = msgspec.structs.replace(
            settings,
            listen_client=f"127.0.0.1:{client}",
            listen_peer=f"127.0.0.1:{taken.getsockname()[1]}",
        )
        with pytest.raises(ListenError, match="peer address"):
            Listeners(settings)
        close_all(bind_all("client", f"127.0.0.1:{client}"))


@pytest.mark.parametrize("has_ipv6", [True, False])
def test_ipv6_wildcard_accepts_every_available_family(monkeypatch, has_ipv6):
    if has_ipv6:
        try:
            socket.create_server(("::1", 0), family=socket.AF_INET6).close()
        except OSError:
            pytest.skip("this host has no IPv6 loopback")
    monkeypatch.setattr(socket, "has_dualstack_ipv6", lambda: has_ipv6)
    (listener,) = bind_all("client", "[::]:0")
    with listener:
        assert listener.family == (socket.AF_INET6 if has_ipv6 else socket.AF_INET)
        for host in ("127.0.0.1", "::1") if has_ipv6 else ("127.0.0.1",):
            socket.create_connection((host, port_of(listener))).close()


async def test_an_ipv4_client_of_the_ipv6_wildcard_has_an_ipv4_address():
    loop, sockets = asyncio.get_running_loop(), bind_all("client", "[::]:0")
    arrived = loop.create_future()
    acceptor = Acceptor(
        loop,
        sockets,
        per_iteration=1,
        accepted=lambda *connection: arrived.set_result(connection),
        capacity=lambda: 1,
        rejected=pytest.fail,
    )
    acceptor.start()
    with contextlib.closing(acceptor), socket.create_connection(("127.0.0.1", port_of(sockets[0]))) as client:
        accepted, source, remote = await arrived
        accepted.close()
        assert (source, remote) == ("127.0.0.1", f"127.0.0.1:{client.getsockname()[1]}")


def take_all_descriptors(hoard: list[int]) -> None:
    with contextlib.suppress(OSError):
        while True:
            hoard.append(os.open(os.devnull, os.O_RDONLY))


def test_listener_survives_descriptor_exhaustion(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with scripted_server(tmp_path) as server:
            limit = resource.getrlimit(resource.RLIMIT_NOFILE)
            sock = socket.socket()
            sock.setblocking(False)
            later = socket.socket()
            later.setblocking(False)
            loop = asyncio.get_running_loop()
            hoard: list[int] = []
            try:
                resource.setrlimit(resource.RLIMIT_NOFILE, (max(later.fileno() + 8, 64), limit[1]))
                take_all_descriptors(hoard)
                await loop.sock_connect(sock, ("127.0.0.1", server.client_port))
                assert await loop.sock_recv(sock, 1) == b""
                assert "out of descriptors" in server.logged()
                for descriptor in hoard:
                    os.close(descriptor)
                hoard.clear()
                await loop.sock_connect(later, ("127.0.0.1", server.client_port))
                assert await loop.sock_recv(later, len(BANNER)) == BANNER
            finally:
                for descriptor in hoard:
                    os.close(descriptor)
                resource.setrlimit(resource.RLIMIT_NOFILE, limit)
                sock.close()
                later.close()

    on_loop(scenario())


def test_connection_burst_is_fully_accepted(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with scripted_server(tmp_path) as server:
            connections = await asyncio.gather(*(dial_client(server) for _ in range(60)))
            for reader, writer in connections:
                assert await reader.readline() == BANNER
                writer.close()

    on_loop(scenario())
