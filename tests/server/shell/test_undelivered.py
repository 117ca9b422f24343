"""A session is marked unreachable exactly when a write sends nothing, on both event loops."""

import socket
import struct

import pytest

from tests.server.scripted import BANNER, scripted_server


@pytest.mark.parametrize("ending", ["reset", "aborted by the node", "half-closed", "not reading"])
def test_write_reports_only_certain_failure(on_loop, tmp_path, ending):
    async def scenario():
        async with scripted_server(tmp_path) as server:
            with socket.create_connection(("127.0.0.1", server.client_port), timeout=5) as client:
                session = await server.node.next("opened")
                assert client.recv(100) == BANNER
                # No await follows, so the loop cannot notice the change before the write.
                if ending == "reset":
                    client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                    client.close()
                elif ending == "aborted by the node":
                    session.io.abort()
                elif ending == "half-closed":
                    client.shutdown(socket.SHUT_WR)
                else:
                    server.shell.write(session, bytes(16 << 20))
                server.shell.write(session, b"grant")
                assert session.unreachable is (ending in ("reset", "aborted by the node"))
                if ending == "half-closed":
                    assert client.recv(100) == b"grant"
            assert await server.node.next("ended") == (session, False)

    on_loop(scenario())
