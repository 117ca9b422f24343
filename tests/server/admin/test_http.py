"""Authentication, limits and commands of the admin server, with a scripted node."""

import asyncio
import gc
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import ANY

import msgspec
import pytest
from aiohttp import web

from tests.server.scripted import ScriptedServer, scripted_server
from tests.support import raw_http
from tests.support.certificates import Authority
from tests.support.needs import need_second_loopback_address
from tests.support.raw_http import TOKEN
from ticketing.protocol.reports.models import NodeStatus
from ticketing.server.admin import app as app_module
from ticketing.server.admin import connections as connections_module
from ticketing.server.admin import messages
from ticketing.server.shell.fingerprints import fingerprint

Run = Callable[[Any], Any]
BEARER = f"Authorization: Bearer {TOKEN}\r\n"


@pytest.fixture(autouse=True)
def no_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ticketing.server.admin.access.REFUSAL_DELAY_S", 0.0)


async def request(
    server: ScriptedServer,
    method: str,
    path: str,
    body: object = None,
    *,
    token: str | None = TOKEN,
    tls: Any = None,
) -> tuple[int, Any]:
    return await raw_http.request(server.service.spec.admin, method, path, body, token=token, tls=tls)


def admin_server(tmp_path: Path, **fields: Any) -> Any:
    fields.setdefault("admin_tokens", (TOKEN,))
    return scripted_server(tmp_path, listen_admin="127.0.0.1:0", **fields)


def test_health_routes_need_no_token(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with admin_server(tmp_path) as server:
            assert await request(server, "GET", "/livez", token=None) == (200, {"live": True})
            assert await request(server, "GET", "/readyz", token=None) == (503, {"ready": False})
            status = NodeStatus(leader_serves=True)
            server.node.status = lambda: status
            assert await request(server, "GET", "/readyz", token=None) == (200, {"ready": True})
            for role, stopping, code in (
                ("learner", False, 503),
                ("follower", False, 200),
                ("leader", True, 503),
            ):
                status = NodeStatus(leader_serves=True, role=role, stopping=stopping)
                assert (await request(server, "GET", "/readyz?voter=true", token=None))[0] == code

    on_loop(scenario())


def test_status_includes_the_process(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with admin_server(tmp_path) as server:
            status, body = await request(server, "GET", "/v1/status")
            assert status == 200
            assert body["place"] == "node-1"
            assert body["role"] == "waiting"
            assert body["process"]["tls"] is False
            assert body["process"]["reload_fault"] is None

    on_loop(scenario())


@pytest.mark.parametrize("token", [None, "", "wrong", TOKEN + "x", "\xe9"])
def test_wrong_token_is_rejected_on_every_route(on_loop: Run, tmp_path: Path, token: str | None) -> None:
    async def scenario() -> None:
        async with admin_server(tmp_path) as server:
            for method, path in (("GET", "/v1/status"), ("POST", "/v1/transfer"), ("GET", "/v1/none")):
                status, response = await request(server, method, path, token=token)
                assert status == 401
                assert response["error"]["code"] == "unauthorized"
            assert "transfer" not in server.node.log

    on_loop(scenario())


def test_node_without_an_admin_token_responds_403(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with admin_server(tmp_path, admin_tokens=()) as server:
            status, response = await request(server, "GET", "/v1/status", token="")
            assert (status, response["error"]["code"]) == (403, "no_admin_token")

    on_loop(scenario())


def test_command_runs_once_per_id(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with admin_server(tmp_path) as server:
            for _ in range(2):
                body = {"to": "node-2", "id": "one"}
                assert await request(server, "POST", "/v1/transfer", body) == (200, {"accepted": True})
            assert server.node.log.count("transfer") == 1
            await request(server, "POST", "/v1/transfer")
            assert server.node.log.count("transfer") == 2
            form: dict[str, object] = {"first": True, "first_token": str(2**60)}
            assert await request(server, "POST", "/v1/form", form) == (200, {"accepted": True})
            assert await server.node.next("form") == (True, 2**60)
            assert server.logged().count("127.0.0.1 asked ") == 3

    on_loop(scenario())


def test_rejected_command_can_be_retried(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with admin_server(tmp_path) as server:
            for _ in range(2):
                status, response = await request(
                    server, "POST", "/v1/transfer", {"to": "node-9", "id": "one"}
                )
                assert status == 409
                assert response["error"] == {
                    "code": "no_transfer",
                    "message": ANY,
                    "hint": "",
                }
                assert "node-9" in response["error"]["message"]
            assert server.node.log.count("transfer") == 2

    on_loop(scenario())


@pytest.mark.parametrize(
    ("method", "path", "body", "status", "code"),
    [
        ("POST", "/v1/transfer", b"{", 400, "bad_request"),
        ("POST", "/v1/transfer", {"too": "node-2"}, 400, "bad_request"),
        ("POST", "/v1/transfer", {"to": 7}, 400, "bad_request"),
        ("POST", "/v1/form", {"first_token": "-1"}, 400, "bad_request"),
        ("POST", "/v1/form", {"first_token": str(2**62)}, 400, "bad_request"),
        ("POST", "/v1/transfer", b"x" * 70_000, 413, "too_large"),
        ("POST", "/v1/transfer", {"id": "x" * 65}, 400, "bad_request"),
        ("POST", "/v1/transfer", b'{"to": "\xff"}', 400, "bad_request"),
        ("GET", "/v1/nothing", None, 404, "not_found"),
        ("DELETE", "/v1/status", None, 405, "method_not_allowed"),
    ],
)
def test_invalid_request_gets_a_json_error(
    on_loop: Run, tmp_path: Path, method: str, path: str, body: object, status: int, code: str
) -> None:
    async def scenario() -> None:
        async with admin_server(tmp_path) as server:
            result, response = await request(server, method, path, body)
            assert (result, response["error"]["code"]) == (status, code)
            assert set(response["error"]) == {"code", "message", "hint"}

    on_loop(scenario())


def test_handler_bug_responds_500_and_the_node_survives(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with admin_server(tmp_path) as server:
            server.node.status = lambda: NodeStatus(counters={"not JSON": object()})
            status, response = await request(server, "GET", "/v1/status")
            assert (status, response["error"]["code"]) == (500, "internal")
            assert "internal fault" in server.logged()
            assert not server.shell.outcome.done()

    on_loop(scenario())


@pytest.mark.parametrize("request_first", [True, False])
def test_immediate_disconnect_is_not_an_error(on_loop: Run, tmp_path: Path, request_first: bool) -> None:
    """The connection closes in the loop iteration that delivered it, or that delivered its request."""

    async def scenario() -> None:
        async with admin_server(tmp_path) as server:
            await request(server, "GET", "/livez")  # Wait until the admin server has loaded.
            assert server.service.admin is not None
            gone = connections_module.AdminConnection(server.service.admin._connections, "10.0.0.9:1", None)
            gone.opened()
            if request_first:
                await asyncio.sleep(0)
                gone.received(b"GET /livez HTTP/1.1\r\nHost: a\r\n\r\n")
            gone.lost(ConnectionResetError())
            for _ in range(5):
                await asyncio.sleep(0)
            gc.collect()  # asyncio reports an unretrieved exception when it is collected.
            assert await request(server, "GET", "/livez") == (200, {"live": True})
            assert "internal fault" not in server.logged()

    on_loop(scenario())


@pytest.mark.slow  # It scans every object of the process.
@pytest.mark.parametrize(
    "sent",
    [
        "\0" * 70_000,
        "GET /livez HTTP/1.1\r\nHost: x\r\n\r\n" + "\0" * 70_000,
        "GET /livez HTTP/1.1\r\nHost: x\r\n\r\n",
        "POST /livez HTTP/1.1\r\nHost: x\r\n\r\n",
        "GET /v1/status HTTP/1.1\r\nHost: x\r\n\r\n",
        f"GET /v1/nothing HTTP/1.1\r\nHost: x\r\n{BEARER}\r\n",
        f"POST /v1/form HTTP/1.1\r\nHost: x\r\n{BEARER}Content-Length: 70000\r\n\r\n" + "x" * 70_000,
        f"POST /v1/form HTTP/1.1\r\nHost: x\r\n{BEARER}Content-Encoding: gzip\r\nContent-Length: 4\r\n\r\nabcd",
        f"POST /v1/form HTTP/1.1\r\nHost: x\r\n{BEARER}Content-Length: 4\r\n\r\nab",
    ],
    ids=[
        "not HTTP",
        "garbage after a request",
        "answered",
        "no such method",
        "no token",
        "no such route",
        "too long",
        "no gzip",
        "cut off",
    ],
)
def test_closed_connection_leaves_no_reference_cycle(on_loop: Run, tmp_path: Path, sent: str) -> None:
    """A node runs no full collections, so a cycle that reaches the oldest generation would leak."""

    async def scenario() -> None:
        async with admin_server(tmp_path) as server:
            await request(server, "GET", "/livez")
            assert server.service.admin is not None
            held = server.service.admin._connections._connections
            port = int(server.service.spec.admin.rpartition(":")[2])
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(sent.encode())
            if sent.endswith("\r\n\r\nab"):
                while not any(connection.caller for connection in held):  # noqa: ASYNC110
                    await asyncio.sleep(0)
            else:
                assert await reader.readline()
            gc.collect(1)
            writer.transport.abort()
            while held:  # noqa: ASYNC110
                await asyncio.sleep(0)
            for _ in range(10):
                await asyncio.sleep(0)
            gc.collect(1)
            kind = connections_module.AdminConnection
            assert not any(type(thing) is kind for thing in gc.get_objects())
            assert "internal fault" not in server.logged()

    gc.collect()
    gc.disable()
    try:
        on_loop(scenario())
    finally:
        gc.enable()


def test_idle_connections_do_not_lock_an_operator_out(
    on_loop: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connections_module, "CONNECTIONS_MAX", 3)

    async def scenario() -> None:
        async with admin_server(tmp_path) as server:
            await request(server, "GET", "/livez")
            port = int(server.service.spec.admin.rpartition(":")[2])
            silent = [await asyncio.open_connection("127.0.0.1", port) for _ in range(6)]
            assert await request(server, "GET", "/livez") == (200, {"live": True})
            assert await silent[0][0].read() == b""
            for _, writer in silent:
                writer.close()

    on_loop(scenario())


def test_flood_evicts_only_its_own_connections(
    on_loop: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A distant operator has sent nothing yet when the flood arrives."""
    need_second_loopback_address()
    monkeypatch.setattr(connections_module, "CONNECTIONS_MAX", 3)

    async def scenario() -> None:
        async with admin_server(tmp_path) as server:
            await request(server, "GET", "/livez")
            port = int(server.service.spec.admin.rpartition(":")[2])
            reader, operator = await asyncio.open_connection("127.0.0.1", port)
            others = [
                await asyncio.open_connection("127.0.0.1", port, local_addr=("127.0.0.2", 0))
                for _ in range(6)
            ]
            for gone, _ in others[:4]:
                assert await gone.read() == b""
            operator.write(f"GET /v1/status HTTP/1.1\r\nHost: x\r\n{BEARER}\r\n".encode())
            assert b" 200 " in await reader.readline()
            for writer in (operator, *(writer for _, writer in others)):
                writer.close()

    on_loop(scenario())


def test_little_invalid_input_reaches_the_parser(
    on_loop: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """aiohttp builds a long error text from each invalid chunk."""
    given: list[int] = []
    take = web.RequestHandler.data_received

    def counted(http: web.RequestHandler, data: bytes) -> None:
        given.append(len(data))
        take(http, data)

    monkeypatch.setattr(web.RequestHandler, "data_received", counted)

    async def scenario() -> None:
        async with admin_server(tmp_path) as server:
            await request(server, "GET", "/livez")
            given.clear()
            port = int(server.service.spec.admin.rpartition(":")[2])
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(b"\0" * 1_000_000)
            assert b" 400 " in await reader.readline()
            writer.transport.abort()
            assert max(given) <= connections_module.UNAUTHENTICATED_CHUNK
            assert sum(given) <= connections_module.UNAUTHENTICATED_BYTES_MAX

    on_loop(scenario())


def test_first_request_may_have_a_full_size_body(on_loop: Run, tmp_path: Path) -> None:
    """Most of the body arrives before the token is checked."""

    async def scenario() -> None:
        async with admin_server(tmp_path) as server:
            body = b"{" + b" " * (app_module.BODY_BYTES_MAX - 2) + b"}"
            assert await request(server, "POST", "/v1/transfer", body) == (200, {"accepted": True})
            assert (await request(server, "POST", "/v1/transfer", body, token="wrong"))[0] == 401

    on_loop(scenario())


@pytest.mark.parametrize("sent", ["Content-Length: 9\r\n\r\n{", "Transfer-Encoding: chunked\r\n\r\n9\r\n{"])
def test_incomplete_body_times_out(
    on_loop: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, sent: str
) -> None:
    monkeypatch.setattr(messages, "BODY_TIMEOUT_S", 0.1)

    async def scenario() -> None:
        async with admin_server(tmp_path) as server:
            port = int(server.service.spec.admin.rpartition(":")[2])
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(f"POST /v1/transfer HTTP/1.1\r\nHost: x\r\n{BEARER}{sent}".encode())
            response = await reader.read()
            assert response.startswith(b"HTTP/1.1 408 ")
            assert b'"too_late"' in response
            writer.close()

    on_loop(scenario())


def test_tls_uses_the_nodes_certificate(on_loop: Run, tmp_path: Path, authority: Authority) -> None:
    async def scenario() -> None:
        files = authority.issue("admin-test", "127.0.0.1")
        async with admin_server(tmp_path, tls=files) as server:
            context = authority.client_context()
            status, body = await request(server, "GET", "/v1/status", tls=context)
            assert status == 200
            assert body["process"]["tls"] is True

    on_loop(scenario())


def test_reload_applies_only_secrets(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with admin_server(tmp_path) as server:
            service = server.service
            old = service.settings
            node = msgspec.structs.replace(
                old.node, client_tokens=("new",), peer_secrets=(b"new",), place="x"
            )
            fresh = msgspec.structs.replace(
                old, node=node, admin_tokens=("new admin", "another"), listen_client="h:1"
            )
            service._load = lambda: fresh
            status, response = await request(server, "POST", "/v1/reload", {})
            assert (status, response["reloaded"]) == (200, True)
            loaded = {
                "client_tokens": [fingerprint("new")],
                "peer_secrets": [fingerprint("new")],
                "admin_tokens": [fingerprint("new admin"), fingerprint("another")],
                "named_tokens": [],
                "read_only_tokens": [],
                "certificate": [],
                "authorities": [],
            }
            assert response["loaded"] == loaded
            taken = await server.node.next("reload")
            assert (taken.client_tokens, taken.peer_secrets) == (("new",), (b"new",))
            assert taken.place == "node-1"
            assert service.settings.listen_client == old.listen_client
            assert (await request(server, "GET", "/v1/status"))[0] == 401
            assert (await request(server, "GET", "/v1/status", token="new admin"))[0] == 200
            status, body = await request(server, "GET", "/v1/status", token="another")
            assert (status, body["process"]["loaded"]) == (200, loaded)

    on_loop(scenario())


def test_failed_reload_keeps_the_old_settings(on_loop: Run, tmp_path: Path, authority: Authority) -> None:
    async def scenario() -> None:
        files = authority.issue("reload-test", "127.0.0.1")
        async with admin_server(tmp_path, tls=files) as server:
            context = authority.client_context()
            before = server.shell.tls
            files.certificate.write_text("no certificate")
            status, response = await request(server, "POST", "/v1/reload", {}, tls=context)
            assert (status, response["error"]["code"]) == (409, "no_reload")
            assert str(files.certificate) in response["error"]["message"]
            assert server.shell.tls is before
            body = (await request(server, "GET", "/v1/status", tls=context))[1]
            assert str(files.certificate) in body["process"]["reload_fault"]
            authority.issue("reload-test", "127.0.0.1")
            assert (await request(server, "POST", "/v1/reload", {}, tls=context))[0] == 200
            assert server.shell.tls is not before
            body = (await request(server, "GET", "/v1/status", tls=context))[1]
            assert body["process"]["reload_fault"] is None

    on_loop(scenario())


def test_changed_files_are_reloaded_automatically(
    on_loop: Run, tmp_path: Path, authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ticketing.server.service.WATCH_S", 0.01)

    async def scenario() -> None:
        files = authority.issue("watched-test", "127.0.0.1")
        async with admin_server(tmp_path, tls=files) as server:
            await request(server, "GET", "/livez", tls=authority.client_context())
            authority.issue("watched-test", "127.0.0.1")
            os.utime(files.certificate, ns=(0, 0))  # File timestamps are too coarse to differ by themselves.
            await server.node.next("reload")

    on_loop(scenario())


def test_concurrent_commands_with_one_id_run_once(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with admin_server(tmp_path) as server:
            begun, gate = [], asyncio.Event()

            async def slow_reload() -> None:
                begun.append(1)
                await gate.wait()

            await request(server, "GET", "/livez")
            server.service.admin._reload = slow_reload
            both = [
                asyncio.create_task(request(server, "POST", "/v1/reload", {"id": "same"})) for _ in range(2)
            ]
            while not begun:  # noqa: ASYNC110
                await asyncio.sleep(0)
            gate.set()
            result = {"reloaded": True, "loaded": server.service.loaded()}
            assert await asyncio.gather(*both) == [(200, result)] * 2
            assert begun == [1]

    on_loop(scenario())


def test_rejected_command_is_audited(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with admin_server(tmp_path) as server:
            where = server.service.spec.admin
            body = {"to": "node-9", "reason": "rolling upgrade", "id": "i1"}
            status, _ = await raw_http.request(
                where, "POST", "/v1/transfer", body, headers="Ticketing-Operator: ops@host\r\n"
            )
            assert status == 409
            (line,) = [line for line in server.logged().splitlines() if " audit " in line]
            assert "ops@host at 127.0.0.1 asked " in line
            assert "to hand over the leadership (rolling upgrade), but it refused: " in line
            (event,) = server.node.events.read(0, 10).events
            assert (event["kind"], event["event"]) == ("audit", "admin command refused")
            assert (event["facts"]["why"], event["facts"]["id"]) == ("rolling upgrade", "i1")
            assert event["action"]["code"] == "command_refused"
            assert "what" not in event
            assert "action" not in event["facts"]

    on_loop(scenario())


@pytest.mark.parametrize("reason", ["x" * 257, "two\nlines"])
def test_long_or_unprintable_reason_is_rejected(on_loop: Run, tmp_path: Path, reason: str) -> None:
    async def scenario() -> None:
        async with admin_server(tmp_path) as server:
            status, _ = await request(server, "POST", "/v1/transfer", {"reason": reason})
            assert status == 400
            assert "transfer" not in server.node.log

    on_loop(scenario())


@pytest.mark.parametrize(
    ("configured", "sent", "status"), [("\ufeffsecret \n", "secret", 200), (" ", "", 401)]
)
def test_configured_token_is_trimmed_but_never_to_nothing(on_loop, tmp_path, configured, sent, status):
    async def scenario():
        async with admin_server(tmp_path, admin_tokens=(configured,)) as server:
            assert (await request(server, "GET", "/v1/status", token=sent))[0] == status

    on_loop(scenario())


async def test_a_request_for_another_cluster_is_refused_before_its_token_is_checked(tmp_path: Path) -> None:
    async with admin_server(tmp_path) as server:
        service = server.service
        node = msgspec.structs.replace(service.settings.node, cluster_id="a" * 12)
        service.settings = msgspec.structs.replace(service.settings, node=node)
        for wanted, token, expected in (
            ("a", TOKEN, 200),
            ("a", "wrong", 401),
            ("b", TOKEN, 421),
            ("b", "x", 421),
        ):
            status, head, _ = await raw_http.request_raw(
                service.spec.admin,
                "GET",
                "/v1/status",
                token=token,
                headers=f"Ticketing-Cluster: {wanted * 12}\r\n",
            )
            assert (status, f"Ticketing-Cluster: {'a' * 12}" in head) == (expected, True)
