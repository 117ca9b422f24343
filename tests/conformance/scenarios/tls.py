"""The four TLS modes. A client never falls back to a weaker one."""

import ssl
from datetime import timedelta

import pytest

from tests.conformance.context import Context, now, scenario
from tests.conformance.library import CallError
from tests.conformance.server import Server
from tests.conformance.wire import ACQUIRE
from tests.support.certificates import Authority, make_authority


def tls_context(issuer: Authority, name: str = "127.0.0.1", days_left: int = 30) -> ssl.SSLContext:
    """Return a server TLS context with a certificate for `name`."""
    files = issuer.issue(f"server-{name}", name, ends_in=timedelta(days=days_left))
    made = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    made.load_cert_chain(files.certificate, files.key)
    return made


def received_nothing(server: Server) -> bool:
    return not any(session.received for session in server.sessions)


@scenario("client-library")
async def a_ca_file_is_trusted(ctx: Context) -> None:
    issuer = ctx.ca()
    server = await ctx.server(tls=tls_context(issuer), tokens=("secret",))
    broker = await ctx.ready_broker(server, tls=str(issuer.ca), token="secret")
    ticket = await ctx.held(server, broker)
    release = ticket.begin("release")
    (await server.next("R")).answer("R")
    assert await release.answer() == {"released": True}


@scenario("client-library")
async def the_root_is_enough_for_a_chain_with_intermediates(ctx: Context) -> None:
    root = ctx.ca()
    issuer = make_authority(ctx.path("team"), make_authority(ctx.path("company"), root))
    server = await ctx.server(tls=tls_context(issuer))
    acquire = (await ctx.ready_broker(server, tls=str(root.ca))).acquire()
    (await server.next(ACQUIRE)).answer("B")
    assert await acquire.kind() == "busy"


@scenario("client-library")
async def a_root_without_critical_extensions_is_trusted(ctx: Context) -> None:
    root = make_authority(ctx.path("easy-rsa"), easy_rsa=True)
    server = await ctx.server(tls=tls_context(root))
    acquire = (await ctx.ready_broker(server, tls=str(root.ca))).acquire()
    (await server.next(ACQUIRE)).answer("B")
    assert await acquire.kind() == "busy"


@scenario("client-library")
async def a_certificate_from_another_ca_is_refused(ctx: Context) -> None:
    issuer, other = ctx.ca(), ctx.ca("other")
    server = await ctx.server(tls=tls_context(other))
    broker = await ctx.broker(server, tls=str(issuer.ca))
    assert await broker.acquire().kind() == "io"
    assert not await broker.ready(0.2)
    assert received_nothing(server)


@scenario("client-library")
async def a_certificate_for_another_name_is_refused(ctx: Context) -> None:
    issuer = ctx.ca()
    server = await ctx.server(tls=tls_context(issuer, "127.0.0.9"))
    broker = await ctx.broker(server, tls=str(issuer.ca))
    assert await broker.acquire().kind() == "io"
    assert received_nothing(server)


@scenario("connections")
async def expired_certificates_refuse_a_broker_only_once_every_address_has_failed(ctx: Context) -> None:
    issuer = ctx.ca()
    expired = [await ctx.server(tls=tls_context(issuer, days_left=-1)) for _ in range(2)]
    leader = await ctx.server(tls=tls_context(issuer), round_trip_s=0.3)
    acquire = (await ctx.broker(*expired, leader, tls=str(issuer.ca))).acquire(wait=30)
    (await leader.next(ACQUIRE)).answer("B")
    assert await acquire.kind() == "busy"
    await leader.stop()
    refused = await ctx.broker(*expired, leader, tls=str(issuer.ca))
    assert await refused.acquire(wait=30).kind() == "io"


@scenario("client-library")
async def system_roots_do_not_trust_a_private_ca(ctx: Context) -> None:
    server = await ctx.server(tls=tls_context(ctx.ca()))
    broker = await ctx.broker(server, tls="system-roots")
    assert await broker.acquire().kind() == "io"
    assert received_nothing(server)


@scenario("client-library")
async def insecure_mode_accepts_any_certificate(ctx: Context) -> None:
    server = await ctx.server(tls=tls_context(ctx.ca(), "elsewhere.example"))
    broker = await ctx.ready_broker(server, tls="insecure-skip-verify")
    acquire = broker.acquire()
    (await server.next(ACQUIRE)).answer("B")
    assert await acquire.kind() == "busy"


@scenario("client-wire-protocol")
async def a_tls_client_never_sends_plaintext(ctx: Context) -> None:
    issuer = ctx.ca()
    for mode in (str(issuer.ca), "insecure-skip-verify"):
        server = await ctx.server(deaf=True)
        broker = await ctx.broker(server, tls=mode)
        assert await broker.acquire(wait=1).kind() == "timeout"
        await server.session(3)
        for session in server.sessions:
            # A TLS record, or nothing.
            assert not session.received or session.received[0] == 0x16, session.received


@scenario("client-wire-protocol")
async def a_plaintext_client_sends_nothing_to_a_tls_server(ctx: Context) -> None:
    server = await ctx.server(tls=tls_context(ctx.ca()))
    broker = await ctx.broker(server)
    assert await broker.acquire(wait=1).kind() == "timeout"
    assert received_nothing(server)


@scenario("client-library")
async def an_unusable_ca_file_fails_broker_creation(ctx: Context) -> None:
    empty = ctx.path("empty.pem")
    empty.write_text("nothing")
    for path in (ctx.path("missing.pem"), empty):
        with pytest.raises(CallError) as caught:
            await ctx.broker(addrs=["127.0.0.1:1"], tls=str(path))
        assert caught.value.kind == "io"


@scenario("client-library")
async def a_tls_handshake_times_out_after_three_seconds(ctx: Context) -> None:
    # The server accepts the connection but never sends a ServerHello.
    server = await ctx.server(silent=True, deaf=True)
    began = now()
    broker = await ctx.broker(server, tls="insecure-skip-verify")
    assert not await broker.ready(0)
    assert 2.9 < await (await server.session()).wait_closed() - began < 15


@scenario("connections")
async def a_short_wait_names_tls_when_the_server_sends_no_banner(ctx: Context) -> None:
    """A node with TLS waits for the client to speak first, and the wait ends before the banner's timeout does."""
    server = await ctx.server(silent=True)
    broker = await ctx.broker(server)
    assert not await broker.ready(0)
    await server.session()
    error = await broker.lock("key", wait=0.5).failure()
    assert (error.kind, error.unavailable) == ("timeout", True)
    assert server.address in error.message
    assert "TLS" in error.message
    assert "client port" in error.message


@scenario("connections")
async def a_peer_or_admin_port_with_tls_is_suspected(ctx: Context) -> None:
    """A peer port demands a certificate, and an admin port waits for a request."""
    issuer = ctx.ca()
    peer = tls_context(issuer)
    peer.load_verify_locations(issuer.ca)
    peer.verify_mode = ssl.CERT_REQUIRED
    admin = await ctx.server(tls=tls_context(issuer), silent=True)
    at_peer, at_admin = [
        await ctx.broker(server, tls=str(issuer.ca)) for server in (await ctx.server(tls=peer), admin)
    ]
    assert not await at_admin.ready(0)
    await admin.session()
    # The first wait ends before the banner's timeout does, and the second one after it.
    for call in [at_admin.lock("a", wait=0.5), at_admin.lock("b", wait=4), at_peer.lock("c", wait=4)]:
        error = await call.failure()
        assert (error.kind, error.unavailable) == ("timeout", True)
        assert "client port" in error.message
