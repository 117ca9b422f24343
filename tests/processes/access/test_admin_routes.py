"""Every admin route against every kind of token, on a real node."""

import asyncio
import contextlib
import json
import re

import pytest
from msgspec.structs import replace

from tests.support.legacy_client import TOKEN as CLIENT_TOKEN
from tests.support.raw_http import TOKEN, EventReader, request
from tests.support.standalone import standalone
from ticketing.protocol.rights import Rights
from ticketing.server.node.clients.token_list import TokenList, TokenReport, encode_report, secret_id
from ticketing.server.shell.fingerprints import fingerprint

TOKENS = {
    "admin": TOKEN,
    "read-only": "a read-only token",
    "removed read-only": "a removed token",
    "client": CLIENT_TOKEN,
    "scoped client": "a scoped token",
    "peer": "a peer secret",
    "a token's name": "viewer",
    "empty": "",
    "none": None,
}
ANYONE, READERS, ADMIN = set(TOKENS), {"admin", "read-only"}, {"admin"}

# Who may use each route, and the status that they get. Commands get an invalid body, so that none takes effect.
ROUTES = {
    "GET /livez": (ANYONE, 200),
    "GET /readyz": (ANYONE, 200),
    "GET /metrics": (READERS, 200),
    "GET /v1/status": (READERS, 200),
    "GET /v1/clock": (READERS, 200),
    "GET /v1/checksum": (READERS, 200),
    "GET /v1/events": (READERS, 200),
    "GET /v1/locks": (READERS, 200),
    "GET /v1/locks/{key}": (READERS, 200),
    "GET /v1/history": (READERS, 200),
    "GET /v1/history/grants": (READERS, 200),
    "GET /v1/history/usage": (READERS, 200),
    "GET /v1/history/gave-up": (READERS, 200),
    "GET /v1/history/controls": (READERS, 200),
    "GET /v1/history/events": (READERS, 200),
    "GET /v1/waiters": (READERS, 200),
    "GET /v1/clients": (READERS, 200),
    "GET /v1/hot": (READERS, 200),
    "GET /v1/members": (READERS, 200),
    "GET /v1/can-stop": (READERS, 400),
    "GET /v1/controls": (READERS, 200),
    "GET /v1/sessions": (ADMIN, 400),
    "GET /v1/revocations": (ADMIN, 200),
    "POST /v1/revocations": (ADMIN, 400),
    "POST /v1/controls": (ADMIN, 400),
    "POST /v1/locks/{key}/revoke": (ADMIN, 400),
    "POST /v1/members/{place}/replace": (ADMIN, 400),
    "DELETE /v1/members/{place}/replace": (ADMIN, 400),
    "POST /v1/resize": (ADMIN, 400),
    "DELETE /v1/resize": (ADMIN, 400),
    "POST /v1/transfer": (ADMIN, 400),
    "POST /v1/leave": (ADMIN, 400),
    "POST /v1/stop-notice": (ADMIN, 400),
    "POST /v1/start-check": (ADMIN, 400),
    "POST /v1/form": (ADMIN, 400),
    "POST /v1/reload": (ADMIN, 400),
    "POST /v1/disconnect": (ADMIN, 400),
}


async def reload(server, **changes):
    server.service._load = lambda: replace(server.service.settings, **changes)
    assert await server.service.reload() is None


@pytest.fixture
async def server(request, tmp_path, monkeypatch):
    monkeypatch.setattr("ticketing.server.admin.access.REFUSAL_DELAY_S", 0.0)
    removed = ((TOKENS["removed read-only"], Rights("former")),)
    async with standalone(tmp_path, read_only_tokens=removed, **getattr(request, "param", {})) as server:
        node = replace(
            server.service.settings.node,
            named_tokens=((TOKENS["scoped client"], Rights("billing", (b"billing/",))),),
            peer_secrets=(TOKENS["peer"].encode(),),
        )
        await reload(server, node=node, read_only_tokens=((TOKENS["read-only"], Rights("viewer")),))
        await server.get("/livez")
        yield server


@contextlib.asynccontextmanager
async def connection(server):
    """Yield a function that sends a request on one connection and returns the status."""
    reader, writer = await asyncio.open_connection(*server.admin.split(":"))

    async def send(method, path, token):
        body = "" if method in ("GET", "HEAD") else json.dumps({"unknown": 1})
        bearer = "" if token is None else f"Authorization: Bearer {token}\r\n"
        writer.write(
            f"{method} {path} HTTP/1.1\r\nHost: x\r\n{bearer}Content-Length: {len(body)}\r\n\r\n{body}".encode()
        )
        await reader.readuntil(b"HTTP/1.1 ")
        return int(await reader.readexactly(3))

    with contextlib.closing(writer):
        yield send


@pytest.mark.parametrize("server", [{}, {"metrics_open": True}], indirect=True)
async def test_every_route_against_every_kind_of_token(server):
    routes = {
        (route.method, route.resource.canonical) for route in server.service.admin._runner.app.router.routes()
    }
    entries = {(method, path): f"{method.replace('HEAD', 'GET')} {path}" for method, path in routes}
    assert set(entries.values()) == set(ROUTES), "decide in ROUTES who may use each route"
    for (method, path), entry in entries.items():
        allowed, success = ROUTES[entry]
        if path == "/metrics" and server.service.settings.metrics_open:
            allowed = ANYONE
        for kind, token in TOKENS.items():
            async with connection(server) as send:
                status = await send(method, re.sub(r"\{\w+\}", "node-1", path), token)
            assert status == (success if kind in allowed else 403 if kind in READERS else 401), (entry, kind)


async def test_denied_command_changes_nothing_and_cannot_read_an_earlier_result(server):
    body = {"id": "1", "token": await server.hold("key"), "reason": "test"}
    revoke = (server.admin, "POST", "/v1/locks/key/revoke", body)
    status, response = await request(*revoke, token=TOKENS["read-only"])
    assert (status, response["error"]["code"]) == (403, "denied")
    assert (await request(*revoke))[1]["revoked"] is True
    assert await request(*revoke, token=TOKENS["read-only"]) == (status, response)


async def test_rights_belong_to_the_request_and_not_to_the_connection(server):
    async with connection(server) as send:
        statuses = [await send("POST", "/v1/reload", TOKENS[kind]) for kind in ("admin", "read-only")]
    assert statuses == [400, 403]


async def test_read_only_token_gets_no_fingerprints(server):
    _, status = await request(server.admin, "GET", "/v1/status", token=TOKENS["read-only"])
    assert fingerprint(CLIENT_TOKEN) not in json.dumps(status)
    assert fingerprint(CLIENT_TOKEN) in json.dumps(await server.get("/v1/status"))


async def test_read_only_token_gets_no_fingerprints_from_audit_events(server):
    reason = f"client token {fingerprint(CLIENT_TOKEN)} added"
    await request(server.admin, "POST", "/v1/reload", {"reason": reason})
    for kind, expected in (("read-only", "client token (hidden) added"), ("admin", reason)):
        stream = await EventReader.follow(server.admin, "?kinds=audit&after=0", TOKENS[kind])
        with contextlib.closing(stream):
            assert (await stream.lines())[-1]["facts"]["why"] == expected


async def test_only_the_log_says_which_admin_token_acted(server):
    server.service.settings = replace(server.service.settings, admin_tokens=(TOKEN, "a second token"))
    await request(server.admin, "POST", "/v1/reload", {})
    await request(server.admin, "POST", "/v1/transfer", {"to": "node-9"}, token="a second token")
    server.service.log.flush()
    reloaded, accepted, refused = re.findall(" audit .*", server.output.getvalue())[-3:]
    assert re.search("changed: [a-z_, ]*admin_tokens", reloaded)
    assert "client_tokens" not in reloaded
    assert f"(admin token: {fingerprint(TOKEN)})" in accepted
    assert f"(admin token: {fingerprint('a second token')})" in refused
    # The history stores these events as they are, and an older version would show them to read-only callers.
    events = json.dumps(await server.get("/v1/events?follow=false"))
    assert "admin command refused" in events
    assert not any(fingerprint(token) in events for token in server.service.settings.admin_tokens)


async def test_read_only_streams_leave_slots_for_an_operator(server):
    async with contextlib.AsyncExitStack() as stack:
        for kind, slots in (("read-only", 12), ("admin", 4)):
            for expected in [200] * slots + [503]:
                send = await stack.enter_async_context(connection(server))
                assert await send("GET", "/v1/events", TOKENS[kind]) == expected


async def test_read_only_connections_cannot_lock_out_an_operator(server):
    async with contextlib.AsyncExitStack() as stack:
        for _ in range(70):
            send = await stack.enter_async_context(connection(server))
            assert await send("HEAD", "/v1/clock", TOKENS["read-only"]) == 200
        assert (await server.get("/v1/status"))["serving"]


async def test_disconnect_closes_only_the_streams_of_the_selected_removed_token(server):
    async def disconnect(*secrets):
        body = {"fingerprints": list(map(fingerprint, secrets))}
        return (await request(server.admin, "POST", "/v1/disconnect", body))[1]

    secret, nothing = TOKENS["read-only"], {"sessions": 0, "admin_connections": 0}
    with contextlib.closing(await EventReader.follow(server.admin, token=secret)) as stream:
        assert await disconnect(secret, TOKEN, CLIENT_TOKEN) == nothing
        await reload(server, read_only_tokens=())
        assert await disconnect("another") == nothing
        assert await disconnect(secret) == nothing | {"admin_connections": 1}
        with contextlib.suppress(ConnectionResetError):
            await asyncio.wait_for(stream._reader.read(), 20)
    assert (await request(server.admin, "POST", "/v1/disconnect", {"fingerprints": ["viewer"]}))[0] == 400


async def test_disconnect_by_name_closes_a_stream_on_an_earlier_secret(server):
    with contextlib.closing(await EventReader.follow(server.admin, token=TOKENS["read-only"])):
        await reload(server, read_only_tokens=(("the second secret", Rights("viewer")),))
        await reload(server, read_only_tokens=())
        _, closed = await request(server.admin, "POST", "/v1/disconnect", {"names": ["viewer"]})
    assert closed["admin_connections"] == 1


async def test_a_stream_ends_with_its_token_and_shows_nothing_later(server):
    with (
        contextlib.closing(await EventReader.follow(server.admin, token=TOKENS["read-only"])) as removed,
        contextlib.closing(await EventReader.follow(server.admin)) as kept,
    ):
        await reload(server, read_only_tokens=())
        await request(server.admin, "POST", "/v1/reload", {"reason": "afterwards"})
        async with asyncio.timeout(30):
            while lines := await removed.lines():
                assert "afterwards" not in str(lines)
            while "afterwards" not in str(lines := await kept.lines()):
                assert lines


async def test_a_token_that_a_peer_has_removed_loses_its_requests_and_its_stream(server):
    secret = TOKENS["read-only"]
    with contextlib.closing(await EventReader.follow(server.admin, token=secret)) as stream:
        newer = TokenReport(TokenList(1, {}, (secret_id(TOKEN),)), new_link=False)
        server.service.node.clients.tokens.receive("node-2", encode_report(newer))
        assert (await request(server.admin, "GET", "/v1/status", token=secret))[0] == 401
        assert (await request(server.admin, "POST", "/v1/reload", {"reason": "afterwards"}))[0] == 200
        async with asyncio.timeout(30):
            while lines := await stream.lines():
                assert "afterwards" not in str(lines)


async def test_a_read_only_token_works_on_a_node_without_a_full_one(server):
    await reload(server, admin_tokens=())
    assert (await request(server.admin, "GET", "/v1/status", token=TOKENS["read-only"]))[0] == 200


async def test_disconnect_counts_the_sessions_that_a_reload_has_closed(server):
    await reload(server, node=replace(server.service.settings.node, client_tokens=("another token",)))
    for closed in (1, 0):
        assert (await request(server.admin, "POST", "/v1/disconnect", {}))[1]["sessions"] == closed
