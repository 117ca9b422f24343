"""Connections that the poller reads behave like the others, and an iteration handles a bounded number of them."""

import asyncio
import contextlib
import os
import socket
import struct

import pytest

from tests.server.scripted import BANNER, dial_client, scripted_server
from ticketing.server.shell.net.poller import AVAILABLE, READS_PER_ITERATION, Poller, peer_closed
from ticketing.server.shell.settings import ShellLimits

pytestmark = pytest.mark.skipif(not AVAILABLE, reason="needs epoll")


async def connect(server, stack):
    client = stack.enter_context(socket.create_connection(("127.0.0.1", server.client_port), timeout=5))
    session = await server.node.next("opened")
    assert client.recv(100) == BANNER
    client.sendall(b"in\n")
    await server.node.next("data")
    return client, session


def reset(client):
    client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    client.close()


@pytest.mark.parametrize("close", [socket.socket.close, reset])
def test_an_iteration_handles_a_bounded_number_of_closes(on_loop, tmp_path, close):
    direct, count = 10, READS_PER_ITERATION + 60

    async def scenario():
        async with scripted_server(tmp_path) as server:
            server.shell.clients.loop_connections = direct
            with contextlib.ExitStack() as stack:
                for client, _ in [await connect(server, stack) for _ in range(count)]:
                    close(client)
            open_count = count
            while open_count:
                await asyncio.sleep(0)  # Exactly one pass of the loop.
                assert open_count - len(server.node.data) <= direct + READS_PER_ITERATION
                open_count = len(server.node.data)
            assert not server.shell.clients.poller._watched

    on_loop(scenario())


def test_nothing_is_written_to_a_closed_peer_that_the_poller_has_not_reached(on_loop, tmp_path):
    async def scenario():
        async with scripted_server(tmp_path) as server:
            server.shell.clients.loop_connections = 0
            with contextlib.ExitStack() as stack:
                (gone, closed), (alive, healthy) = [await connect(server, stack) for _ in range(2)]
                received = server.node.data[closed]
                gone.sendall(b"release")
                gone.shutdown(socket.SHUT_WR)
                while not peer_closed(closed.io._socket):
                    pass
                for behind in (True, False):  # An unreachable session must stay so.
                    server.shell.clients.poller.behind = behind
                    server.shell.write(closed, b"grant")
                    server.shell.write(healthy, b"grant")
                    assert (closed.unreachable, healthy.unreachable) == (True, False)
                    assert alive.recv(100) == b"grant"
                assert await server.node.next("ended") == (closed, False)
                assert received == b"in\nrelease"
                assert await asyncio.to_thread(gone.recv, 100) == b""

    on_loop(scenario())


@pytest.mark.parametrize("encrypted", [False, True])
def test_input_survives_flow_control_and_the_last_frame_arrives(on_loop, tmp_path, authority, encrypted):
    files, context = (
        (authority.issue("poller", "127.0.0.1"), authority.client_context()) if encrypted else (None, None)
    )
    sent = bytes(range(256)) * 1_000

    async def scenario():
        async with scripted_server(tmp_path, tls=files, limits=ShellLimits(iteration_bytes=4_096)) as server:
            server.shell.clients.loop_connections = 0
            reader, writer = await dial_client(server, tls=context)
            await reader.readline()
            writer.write(b"in\n" + sent)
            assert await reader.readexactly(len(sent)) == sent
            assert len(server.shell.clients.poller._watched) == 1
            writer.write(b"bye\n")
            assert await reader.read() == b"Mfarewell\n"
            writer.close()
            await server.node.next("ended")
            await writer.wait_closed()

    on_loop(scenario())


def test_the_socket_closes_with_the_client_after_a_tls_closing_alert(on_loop, tmp_path, authority):
    async def scenario():
        files = authority.issue("poller", "127.0.0.1")
        async with scripted_server(tmp_path, tls=files, limits=ShellLimits(drain_s=60)) as server:
            server.shell.clients.loop_connections = 0
            reader, writer = await dial_client(server, tls=authority.client_context())
            await reader.readline()
            writer.write(b"in\n")
            connection = (await server.node.next("data")).io
            writer.close()
            await writer.wait_closed()
            while connection.transport is not None:  # noqa: ASYNC110
                await asyncio.sleep(0.001)

    on_loop(scenario())


def test_a_reset_with_buffered_output_leaves_nothing_behind(on_loop, tmp_path):
    async def scenario():
        async with scripted_server(
            tmp_path, limits=ShellLimits(write_buffer=64 << 20, drain_s=0.3)
        ) as server:
            server.shell.clients.loop_connections = 0
            with contextlib.ExitStack() as stack:
                for _ in range(3):
                    client, session = await connect(server, stack)
                    server.shell.write(session, bytes(16 << 20))
                    reset(client)
                    assert await server.node.next("ended") == (session, False)
                    assert not server.shell.clients.poller._watched

    on_loop(scenario())


@pytest.mark.parametrize("ending", ["reset", "reset with buffered output", "drain timeout"])
def test_a_finishing_connection_leaves_nothing_behind(on_loop, tmp_path, ending):
    async def scenario():
        errors = []
        async with scripted_server(tmp_path, limits=ShellLimits(drain_s=0.05)) as server:
            asyncio.get_running_loop().set_exception_handler(lambda _loop, context: errors.append(context))
            server.shell.clients.loop_connections = 0
            with contextlib.ExitStack() as stack:
                for _ in range(2):  # The second socket reuses the descriptor.
                    client, session = await connect(server, stack)
                    server.shell.finish(session, bytes(16 << 20 if "buffered" in ending else 1))
                    if "reset" in ending:
                        reset(client)
                    assert await server.node.next("ended") == (session, False)
                    assert not server.shell.clients.poller._watched
        assert not errors

    on_loop(scenario())


def test_a_late_unwatch_spares_the_next_socket_with_that_number(on_loop):
    async def scenario():
        poller, readable = Poller(asyncio.get_running_loop()), asyncio.Event()
        left, right = socket.socketpair()
        with contextlib.closing(poller), left, right, socket.socket() as old:
            poller.watch(old, pytest.fail)
            with socket.socket(fileno=os.dup2(left.fileno(), old.detach())) as new:
                poller.watch(new, readable.set)
                poller.unwatch(old)
                assert list(poller._watched) == [new.fileno()]
                right.send(b"x")
                await readable.wait()

    on_loop(scenario())
