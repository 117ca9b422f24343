"""What the gateway decides without a cluster."""

import asyncio
import json
import ssl
from pathlib import Path

import pytest

from tests.conformance.vectors import HTTP_STATUS
from tests.gateway.support import certificates
from tests.support.waiting import eventually
from ticketing.client import TicketError
from ticketing.gateway.openapi import document
from ticketing.gateway.problems import problem_for
from ticketing.gateway.settings import GatewayLimits
from ticketing.protocol.handshake import build_banner, parse_banner

JSON = {"Content-Type": "application/json"}
MEMBER = parse_banner(b"TICKETING/1+x+w+r+i+m+f+c+d=1.0123456789abcdef " + b"n" * 16)
FUTURE = MEMBER._replace(domain=f"{1 << 60}.0123456789abcdef", first_token=None)


def problem_in(response):
    head, _, body = response.partition(b"\r\n\r\n")
    assert b"\r\nContent-Type: application/problem+json\r\n" in head
    assert int(head.split()[1]) == json.loads(body)["status"]
    return json.loads(body)


def test_reference_is_current():
    stored = json.loads((Path(__file__).parents[2] / "docs/reference/openapi.json").read_text())
    assert stored == document(), "run: python -m ticketing.gateway.openapi > docs/reference/openapi.json"


@pytest.mark.parametrize(
    "case", HTTP_STATUS["cases"], ids=lambda case: f"{case['kind']}-{case['unavailable']}"
)
def test_client_error_has_its_released_status(case):
    error = TicketError(case["kind"], "failed", unavailable=case["unavailable"])
    assert problem_for(error).status == case["gateway"]


def test_default_limits_fit_the_documented_open_file_limit():
    assert GatewayLimits().within(13_000, 5) == GatewayLimits()
    assert 400 < GatewayLimits().within(1024, 5).connections < 800


@pytest.mark.parametrize(
    ("operation", "body", "detail"),
    [
        ("acquire", b"", "truncated"),
        ("acquire", b"{}", "either"),
        ("acquire", b'{"key": "a", "keys": ["b"]}', "either"),
        ("acquire", b'{"keys": ["a"], "limit": 2}', "one name"),
        ("acquire", b'{"keys": ["a"], "shared": true}', "one key"),
        ("acquire", b'{"key": "a", "limit": 2, "shared": true}', "one key"),
        ("acquire", b'{"key": "a", "allow_other_limits": true}', "Only a semaphore"),
        ("acquire", b'{"key": "a", "weight": 2}', "use `weight` with `limit`"),
        ("acquire", b'{"key": "a", "limit": 2, "weight": 0}', "weight"),
        ("acquire", b'{"key": "a", "pool": true, "limit": 2}', "either `pool` or `limit`"),
        ("acquire", b'{"keys": ["a"], "pool": true}', "one name"),
        ("acquire", b'{"key": "a", "pool": true, "shared": true}', "one key"),
        ("acquire", b'{"keys": []}', "keys"),
        ("acquire", b'{"key": "a", "ttl": 5}', "ttl"),
        ("acquire", b'{"key": "a", "wait": 256}', "255"),
        ("acquire", b'{"key": "\xff"}', "openapi"),
        ("watch", b'{"key": "a"}', "version"),
        ("watch", b'{"key": "a", "version": "18446744073709551615"}', "earlier response"),
        ("extend", b'{"key": "a", "token": "1"}', "lease"),
        ("release", b'{"key": "a", "token": 1}', "str"),
        pytest.param("release", b'{"x":' + b"[" * 16_000, "openapi", id="nested"),
    ],
)
async def test_invalid_body_is_explained(start, operation, body, detail):
    reply = await (await start()).request("POST", f"/v1/{operation}", JSON, data=body)
    assert reply.code == "invalid_input"
    assert detail in reply.body["detail"]


@pytest.mark.parametrize(
    ("method", "path", "headers", "code"),
    [
        ("POST", "/v1/acquire", {**JSON, "Origin": "null"}, "browser"),
        ("POST", "/v1/acquire", {"Content-Type": "text/plain; application/json"}, "not_json"),
        ("POST", "/v1/acquire", {**JSON, "Content-Encoding": "gzip"}, "not_json"),
        ("POST", "/v1/acquire", {**JSON, "Authorization": "Basic eDp4"}, "auth"),
        ("POST", "/v1/acquire", {"Content-Type": "Application/JSON; charset=utf-8"}, "unavailable"),
        ("OPTIONS", "/v1/acquire", {}, "method_not_allowed"),
        ("GET", "/", {}, "not_found"),
        ("GET", "/livez", {}, "ok"),
        ("GET", "/readyz", {}, "unavailable"),
    ],
)
async def test_headers_and_routes(start, method, path, headers, code):
    api = await start(check_s=0.05)
    assert (await api.request(method, path, headers, data=b'{"key": "a"}')).code == code


@pytest.mark.parametrize(
    ("header", "body", "body_s", "status"),
    [
        ("Content-Length: 9999999999", b"", 60, b"413"),
        ("Content-Length: 20000", b" " * 20_000, 60, b"413"),
        ("Transfer-Encoding: chunked", b"fffff\r\n" + b" " * 50_000, 60, b"413"),
        ("Content-Length: 20", b"{", 0.01, b"408"),
        ("Content-Length: x", b"", 60, b"400"),
    ],
    ids=["announced", "sent", "chunked", "slow", "malformed"],
)
async def test_bad_body_is_refused_and_the_connection_closes(start, header, body, body_s, status):
    api = await start(body_s=body_s)
    async with api.raw(api.head(header) + body) as (reader, _):
        assert problem_in(await reader.read())["status"] == int(status)


@pytest.mark.parametrize(
    "data",
    [
        b"hello\r\n\r\n",
        b"GET /livez HTTP/9\r\n\r\n",
        b"GET /livez HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer secret\x01\r\n\r\n",
        b"GET /livez HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer secret" + b"a" * 9000 + b"\r\n\r\n",
        b"GET /livez HTTP/1.1\r\nHost: x\r\n"
        + b"".join(b"X-%d: %b\r\n" % (n, b"a" * 7000) for n in range(5)),
    ],
    ids=["no HTTP", "version", "control character", "long header", "many long headers"],
)
async def test_malformed_request_gets_problem_details_at_once(start, data):
    async with (await start(headers_s=600)).raw(data) as (reader, _):
        problem = problem_in(await reader.read())
    assert problem["code"] == "invalid_input"
    assert "secret" not in problem["detail"]


async def test_failed_handler_gets_problem_details(start, events, monkeypatch):
    monkeypatch.setattr("ticketing.gateway.handler.client_token", None)
    assert await (await start()).code("acquire", key="a") == "internal"
    events.remove("request failed")


@pytest.mark.parametrize(
    ("banner", "allow_future", "code"),
    [
        (build_banner(MEMBER), False, "ok"),
        (build_banner(MEMBER._replace(leaderless=True)), False, "unavailable"),
        (build_banner(FUTURE), False, "unavailable"),
        (build_banner(FUTURE), True, "ok"),
        (build_banner(MEMBER._replace(domain=None)), False, "unavailable"),
        (build_banner(MEMBER._replace(queue_full=False)), False, "unavailable"),
        (b"SSH-2.0\n", False, "unavailable"),
        (b"", False, "unavailable"),
    ],
    ids=[
        "member",
        "no leader",
        "future",
        "future allowed",
        "not formed",
        "too old",
        "another service",
        "closes",
    ],
)
async def test_readiness_needs_a_working_cluster(start, events, banner, allow_future, code):
    def greet(_, writer):
        writer.write(banner)
        writer.close()

    async with await asyncio.start_server(greet, "127.0.0.1", 0) as node:
        api = await start(addrs=(f"127.0.0.1:{node.sockets[0].getsockname()[1]}",), allow_future=allow_future)
        assert (await api.request("GET", "/readyz")).code == code
    assert ("not ready" in events) == (code != "ok")


async def test_expect_continue(start):
    api = await start()
    async with api.raw(api.head("Content-Length: 2", "Expect: 100-continue")) as (reader, writer):
        assert b"100 Continue" in await reader.readuntil(b"\r\n\r\n")
        writer.write(b"{}")
        assert b"either" in await reader.read()


async def test_silent_connection_is_closed(start):
    async with (await start(headers_s=0.01)).raw() as (reader, _):
        assert await reader.read() == b""


async def test_silent_connections_cannot_lock_callers_out(start):
    api = await start(waiting=1, spare_connections=1, headers_s=600)
    async with api.raw() as (oldest, _), api.raw():
        assert (await api.request("GET", "/livez")).code == "ok"
        assert await oldest.read() == b""


async def test_missing_token_is_refused_beyond_loopback(start, tmp_path, monkeypatch):
    monkeypatch.setattr("ticketing.gateway.service.is_loopback", lambda _: False)
    ca, identity = certificates(tmp_path / "tls")
    api = await start(identity=identity)
    api.tls = ssl.create_default_context(cafile=ca)
    async with api.raw(api.using("").encode(key="a")) as (reader, _):
        assert b" 401 " in await reader.readline()


async def test_certificate_is_renewed_one_file_at_a_time(start, events, tmp_path, monkeypatch):
    monkeypatch.setattr("ticketing.gateway.service.TICK_S", 0.01)
    (old_ca, old), (new_ca, new) = certificates(tmp_path / "old"), certificates(tmp_path / "new")
    api = await start(identity=old)
    for index, (event, ca) in enumerate([("certificate unusable", old_ca), ("certificate reloaded", new_ca)]):
        new[index].replace(old[index])
        await eventually(lambda: asyncio.sleep(0, events[-1:]), [event])
        api.tls = ssl.create_default_context(cafile=ca)
        async with api.raw(b"GET /livez HTTP/1.0\r\n\r\n") as (reader, _):
            assert b" 200 " in await reader.readline()
