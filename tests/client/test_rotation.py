"""A running broker follows its CA file and `client.toml`, and tells a rejected token from an outage."""

import asyncio

import pytest

from tests.support.lock_table import FakeLockTable
from tests.support.self_signed import certificate, server_context
from tests.support.waiting import soon
from ticketing import AuthError, LockTimeout, TicketBroker, TicketError
from ticketing.protocol import frames


def configure(folder, *servers, token="", tls="off"):
    path = folder / "client.toml"
    path.write_text(f"addrs = {[each.address for each in servers]}\ntoken = '{token}'\ntls = '{tls}'\n")
    path.chmod(0o600)
    return path


async def locks(broker):
    async with broker.lock("key", wait=10):
        pass


async def test_ca_file_is_read_again_after_each_change(new_server, tmp_path, monkeypatch, caplog):
    pem = certificate(tmp_path)
    context = server_context(pem)
    server = await new_server(tls=context)
    FakeLockTable(server)
    monkeypatch.chdir(tmp_path)
    async with TicketBroker([server.address], tls=pem.name) as broker:
        monkeypatch.chdir("/")
        ended = set()
        for change in ("rotated", "half written", "rotated"):
            await locks(broker)
            # The spare connection must not be in a handshake, or it would survive without reading the changed file.
            await soon(lambda: len(set(server.sessions) - ended) >= 2)
            if change == "rotated":
                context.load_cert_chain(certificate(tmp_path))
            else:
                pem.write_text("-----BEGIN")
            ended.update(server.sessions)
            for session in list(server.sessions):
                session.end()
        await locks(broker)
    assert caplog.text.count("keeping the previous connection settings") == 1


async def test_another_clusters_files_do_not_replace_the_ca(new_server, tmp_path, caplog):
    pem = certificate(tmp_path)
    server, stranger = await new_server(tls=server_context(pem)), await new_server()
    FakeLockTable(server)
    async with TicketBroker.from_config(configure(tmp_path, server, tls=pem.name)) as broker:
        await locks(broker)
        await soon(lambda: len(server.sessions) >= 2)
        configure(tmp_path, stranger, tls=certificate(tmp_path).name)
        for session in list(server.sessions):
            session.end()
        await locks(broker)
    assert "none of these is a known address" in caplog.text


async def test_waiting_lock_survives_two_token_rotations(new_server, tmp_path):
    server = await new_server(tokens=("first",))
    table = FakeLockTable(server)
    async with TicketBroker.from_config(configure(tmp_path, server, token="first")) as broker:
        for token in ("second", "third"):
            async with broker.lock("key"):
                waiter = asyncio.create_task(locks(broker))
                await soon(lambda: table.waiting(b"key"))
                configure(tmp_path, server, token=token)
                server.tokens = (token,)
                server.broadcast(frames.encode_error(frames.AUTH_FAILED))
                await soon(lambda: not table.waiting(b"key"))
            await waiter


async def test_new_addresses_are_used_and_an_invalid_file_changes_nothing(new_server, tmp_path, caplog):
    old, new = await new_server(), await new_server()
    FakeLockTable(old), FakeLockTable(new)
    path = configure(tmp_path, old)
    async with TicketBroker.from_config(path) as broker:
        await locks(broker)
        path.write_text("addrs = [")
        for session in list(old.sessions):
            session.end()
        await locks(broker)
        assert "keeping the previous" in caplog.text
        configure(tmp_path, old, new)
        await old.stop()
        await locks(broker)
        assert new.log
        configure(tmp_path, new)
        await soon(lambda: broker.connection_errors() == {})


async def test_file_overrides_neither_options_nor_tls(new_server, tmp_path):
    pem = certificate(tmp_path)
    secure, plain = await new_server(tls=server_context(pem), tokens=("mine",)), await new_server()
    path = configure(tmp_path, secure, token="theirs", tls=pem)
    async with TicketBroker.from_config(path, token="mine") as broker:
        assert await broker.wait_ready(10)
        configure(tmp_path, secure, plain, token="other")
        for session in list(secure.sessions):
            session.end()
        await soon(lambda: plain.address in broker.connection_errors() and secure.open_sessions)
        assert not plain.open_sessions


@pytest.mark.parametrize(
    ("nodes", "error"),
    [
        ("rejects rejects down", AuthError),
        ("rejects rejects hangs", AuthError),
        ("down rejects", AuthError),
        ("rejects down down", LockTimeout),
    ],
)
async def test_most_addresses_decide_whether_the_token_is_wrong(new_server, new_broker, nodes, error):
    servers = [
        await new_server(tokens=("right",), refuse_connections=node == "down", silent=node == "hangs")
        for node in nodes.split()
    ]
    with pytest.raises(error):
        await new_broker(*servers, token="wrong").lock("key", wait=0.3).acquire()


async def test_missing_token_is_not_called_wrong(new_server, new_broker):
    with pytest.raises(AuthError, match=r"needs a client token.*from_config\(\)"):
        await new_broker(await new_server(tokens=("right",))).wait_ready(5)


async def test_domain_dated_ahead_names_the_option(new_server, new_broker):
    server = await new_server(domain=f"{1 << 61}.00000000000000aa")
    with pytest.raises(TicketError, match="allow_future_domain"):
        await new_broker(server).lock("key").acquire()
