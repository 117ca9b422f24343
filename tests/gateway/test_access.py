"""Every route against every kind of token."""

import asyncio

import pytest

from tests.gateway.support import add_token, queued
from tests.support.cli_process import Ticketing
from tests.support.waiting import eventually
from ticketing.gateway.routes import ROUTES

REJECTED = ("missing", "empty", "wrong", "removed", "admin", "read-only")
KINDS = ("full", "in scope", "out of scope", "at quota", *REJECTED)
PUBLIC = dict.fromkeys(KINDS, "ok")
LOCKING = PUBLIC | dict.fromkeys(REJECTED, "auth") | {"out of scope": "denied"}
READS = {"/v1/inspect": {}, "/v1/watch": {"version": "1"}}
MATRIX = {
    "/v1/acquire": LOCKING | {"at quota": "busy"},
    "/v1/extend": LOCKING,
    "/v1/release": LOCKING,
    "/v1/inspect": LOCKING,
    "/v1/watch": LOCKING,
    "/livez": PUBLIC,
    "/readyz": PUBLIC,
    "/openapi.json": PUBLIC,
}


def remove_token(cluster, name, *options):
    Ticketing(cluster.config).ok("token", "remove", "--name", name, "--yes", "--dir", cluster.home, *options)


@pytest.fixture(scope="module")
def tokens(cluster, api, billing):
    tokens = {
        "full": api.token,
        "in scope": billing,
        "out of scope": add_token(cluster, "shop", "--prefix", "shop/"),
        "at quota": add_token(cluster, "small", "--prefix", "billing/", "--max-held", "1"),
        "missing": None,
        "empty": "",
        "wrong": "wrong",
        "removed": add_token(cluster, "old", "--prefix", "billing/"),
        "admin": cluster.cluster.admin_token,
        "read-only": add_token(cluster, "viewer", "--read-only"),
    }
    remove_token(cluster, "old")
    return tokens


def test_every_route_has_an_entry():
    assert set(MATRIX) == set(ROUTES)


@pytest.mark.process
@pytest.mark.parametrize("kind", KINDS)
async def test_matrix(api, tokens, kind, key):
    caller = api.using(tokens[kind])
    if kind == "at quota":
        await caller.ok("acquire", key=f"billing/{key}", lease=250)
    for path, row in MATRIX.items():
        name, expected = f"billing/{key}{path}", row[kind]
        if ROUTES[path].request is None:
            assert (await caller.request("GET", path)).code == expected, path
            continue
        for shape in (
            {"key": name},
            {"keys": [f"{name}a", f"{name}b"]},
            {"key": f"{name}s", "limit": 1},
            {"key": f"{name}o", "limit": 1, "allow_other_limits": True},
            {"key": f"{name}r", "shared": True},
        ):
            held = path != "/v1/acquire"
            body = await api.ok("acquire", **shape) if held else shape
            if path in READS:
                body = {"key": body["key"]} | READS[path]
            assert (await caller.request("POST", path, json=body)).code == expected, (path, shape)
            if expected == "ok":
                held = path != "/v1/release"
            rival = shape | {"shared": False}
            assert await api.code("acquire", **rival, wait=0) == ("timeout" if held else "ok"), (path, shape)


@pytest.mark.process
async def test_missing_and_wrong_tokens_are_told_apart(api):
    challenge = b'WWW-Authenticate: Bearer realm="ticketing"'
    invalid = (challenge + b', error="invalid_token"\r\n', b"rejected")
    # The second use of a wrong token is refused from the cache.
    for token, expected in [
        ("", (challenge + b"\r\n", b"no usable bearer token")),
        *[("unknown", invalid)] * 2,
    ]:
        async with api.raw(api.using(token).encode(key="a")) as (reader, _):
            response = await reader.read()
        assert all(text in response for text in expected), response


@pytest.mark.process
async def test_denial_reveals_nothing_about_the_key(api, billing, key):
    async def attempt():
        return await api.using(billing).post("acquire", keys=[f"billing/{key}", key])

    while_free = await attempt()
    await api.ok("acquire", key=key, limit=2)
    assert while_free.code == "denied"
    assert await attempt() == while_free


@pytest.mark.process
async def test_removed_token_stops_waiting(api, cluster, start, key):
    caller = (await start(cluster, recheck_s=0.2)).using(add_token(cluster, key, "--prefix", key))
    grant = await caller.ok("acquire", key=key, lease=250)
    waiter = asyncio.create_task(caller.code("acquire", key=key, wait=255))
    await queued(cluster, key, 1)
    await asyncio.to_thread(remove_token, cluster, key)
    assert await waiter == await caller.code("extend", **grant) == "auth"
    await queued(cluster, key, 0)
    await api.ok("release", **grant)


@pytest.mark.process
async def test_removed_token_stops_without_a_recheck(cluster, start, key):
    gateway = await start(cluster, recheck_s=600, trusted_s=600)
    caller = gateway.using(add_token(cluster, key, "--prefix", key))
    grant = await caller.ok("acquire", key=key, lease=250)
    await asyncio.to_thread(remove_token, cluster, key)
    await eventually(lambda: caller.code("release", **grant), "auth")
    await gateway.ok("release", **grant)
