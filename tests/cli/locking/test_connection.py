"""What `acquire` reports when it cannot connect. The retry loop is tested with the client library."""

import asyncio
import itertools
import json
import os
import socket
import ssl
import time
from pathlib import Path
from unittest import mock

import pytest

from tests.support.cli_in_process import RunCli
from tests.support.client_steps import slow_name_server
from tests.support.fake_admin import FakeAdmin
from tests.support.threaded_server import ThreadedServer
from ticketing.cli.locking.connection import LockRequest, open_broker, request_lock
from ticketing.client import LockTimeout, QueueFull, ServerBusy, TicketError, Unavailable
from ticketing.client.net.pool import AUTH_FAILED
from ticketing.common.inputs.client_file import Access, ConnectionFlags, find_access
from ticketing.operate.config.directory.create import plan_cluster, write_cluster
from ticketing.operate.console.errors import CommandFailed, ExitCode


@pytest.mark.parametrize("source", ["--token-file", "TICKETING_TOKEN", "/etc/ticketing/client.toml"])
async def test_refused_token_is_reported_with_its_source(source):
    access = Access(("127.0.0.1:1",), "a-token", "off", None, (), (("token", source),))
    with pytest.raises(CommandFailed) as failed:
        async with open_broker(access):
            raise TicketError("auth", "no")
    assert failed.value.code == ExitCode.REFUSED
    assert f"from {source}" in str(failed.value.hint)


def refusing() -> str:
    """An address on which nobody listens."""
    with socket.create_server(("127.0.0.1", 0)) as once:
        host, port = once.getsockname()
    return f"{host}:{port}"


def test_refused_connections_are_listed(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    first, second = refusing(), refusing()
    code, out, err = run_cli("acquire", "k", "--wait", "1", "--addr", f"{first},{second}")
    assert (code, out) == (7, "")
    assert first in err
    assert second in err


@pytest.mark.parametrize("once_s", [0, 30])
async def test_untrusted_certificates_exit_8(tmp_path: Path, once_s) -> None:
    ours, others = tmp_path / "ours", tmp_path / "others"
    for folder in (ours, others):
        write_cluster(plan_cluster(nodes=1, tls=True, now_ms=1), folder)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(ours / "node-1/tls/node.pem", ours / "node-1/tls/node.key")
    server = await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0, ssl=context)
    address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    access = Access((address,), "", str(others / "ca/ca.pem"), None, (), (("tls", "--tls"),))
    async with server, open_broker(access) as broker:
        with pytest.raises(CommandFailed, match="no node's certificate is trusted") as failed:
            await request_lock(broker, access, LockRequest(("k",), 0, 30, 0, once_s=once_s))
    assert address in str(failed.value)
    assert failed.value.code == ExitCode.REFUSED
    assert "--tls" in str(failed.value.hint)


def test_silent_address_gets_time_even_with_wait_0(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        host, port = silent.getsockname()
        code, _, err = run_cli("acquire", "k", "--wait", "0", "--addr", f"{refusing()},{host}:{port}")
    assert code == 7
    assert "3 s" in err


async def test_token_refused_between_two_polls_is_not_an_outage():
    broker = mock.Mock(wait_ready=mock.AsyncMock(side_effect=[False, TicketError("auth", "refused")]))
    broker.connection_errors.return_value = {"127.0.0.1:1": mock.Mock(kind=AUTH_FAILED, detail="")}
    with pytest.raises(TicketError, match="refused"):
        await request_lock(broker, Access(("127.0.0.1:1",), "", "off", None), LockRequest(("k",), 0, 30, 0))


@pytest.mark.parametrize(
    ("error", "cancel_answered", "json_code", "exit_code"),
    [
        (LockTimeout("held"), True, "not_acquired", 3),
        (QueueFull("rush"), True, "not_acquired", 3),
        (Unavailable("no leader"), True, "unreachable", 7),
        (Unavailable("no response"), False, "indeterminate", 5),
        (ServerBusy("quota"), True, "busy", 4),
        (ServerBusy("no majority", unavailable=True), True, "unreachable", 7),
    ],
)
def test_acquire_and_run_tell_an_outage_from_a_held_key(
    fake_admin, run_cli, monkeypatch, error, cancel_answered, json_code, exit_code
):
    broker = mock.Mock(
        wait_ready=mock.AsyncMock(return_value=True),
        settled=mock.AsyncMock(return_value=cancel_answered),
        inspect=mock.AsyncMock(side_effect=TimeoutError),
        aclose=mock.AsyncMock(),
        connection_errors=dict,
    )
    broker.lock.return_value.acquire.side_effect = error
    monkeypatch.setattr("ticketing.cli.locking.connection.TicketBroker", lambda *_, **__: broker)
    code, out, _ = run_cli("acquire", "k", "--wait", "5", "--json")
    assert (code, json.loads(out)["error"]["code"]) == (exit_code, json_code)
    code, _, err = run_cli("run", "k", "--wait", "5", "--quiet", "--", "true")
    assert (code, bool(err)) == (exit_code, True)


@pytest.mark.parametrize(
    ("line", "code"),
    [
        ("acquire k --wait 200", 0),
        ("release k 7", 10),
        ("run k --wait 1h -- true", 0),
        ("bench --clients 1 --time 60", 0),
    ],
)
def test_domain_dated_ahead_names_the_flag_that_accepts_it(isolated, run_cli, monkeypatch, line, code):
    # On the real clock, a pause of this process could use up a short run before its first request.
    clock = mock.Mock(perf_counter_ns=itertools.count(0, 20 * 10**9).__next__)
    monkeypatch.setattr("ticketing.cli.commands.bench.time", clock)
    node = ThreadedServer()
    node.server.domain = f"{int(time.time() + 90 * 86_400) << 20}.00112233445566ff"
    name, *words = line.split()
    try:
        refused, _, err = run_cli(name, "--addr", f"{refusing()},{node.address}", *words)
        assert (refused, "--allow-future-domain" in err, "ticketing form" in err) == (7, True, False)
        assert run_cli(name, "--addr", node.address, "--allow-future-domain", *words)[0] == code
    finally:
        node.stop()


@pytest.mark.parametrize("source", ["client.toml", "--token-file", "a pipe"])
def test_command_reads_its_files_again_when_it_reconnects(isolated, tmp_path, source):
    old, new = ThreadedServer(), ThreadedServer()
    old.server.tokens, new.server.tokens = ("first",), ("first" if source == "a pipe" else "second",)
    config, secret = tmp_path / "client.toml", tmp_path / "token"

    def write(servers, token):
        addresses = [each.address for each in servers]
        config.write_text(f'addrs = {addresses}\ntoken = "{token if source == config.name else "?"}"\n')
        secret.write_text(token)

    async def reconnect():
        async with open_broker(access) as broker:
            assert await broker.wait_ready(10)
            write([old, new], "second")  # A file without a known address would be another cluster's.
            await asyncio.to_thread(old.stop)
            await asyncio.to_thread(new.wait_until, lambda: new.server.open_sessions)

    write([old], "first")
    reader, writer = os.pipe()
    os.write(writer, b"first")
    os.close(writer)
    token_file = {"--token-file": str(secret), "a pipe": f"/dev/fd/{reader}"}.get(source)
    try:
        access = find_access(ConnectionFlags(config=str(config), token_file=token_file), {}, tmp_path)
        asyncio.run(reconnect())
    finally:
        os.close(reader)
        new.stop()


def test_slow_lookup_is_awaited_and_a_failed_one_is_named(isolated, run_cli, monkeypatch):
    slow_name_server(monkeypatch, 0.6)
    node = ThreadedServer()
    try:
        assert (
            run_cli("acquire", "k", "--wait", "0", "--addr", node.address.replace("127.0.0.1", "n.test"))[0]
            == 0
        )
    finally:
        node.stop()
    code, _, err = run_cli("acquire", "k", "--wait", "0", "--addr", "gone.test:5225")
    assert (code, "resolv.conf" in err, "ticketing form" in err) == (7, True, False)
    assert "the DNS lookup of gone.test failed" in err
