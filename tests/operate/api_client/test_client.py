"""The HTTP client and leader discovery, against scripted servers on loopback."""

import asyncio
import contextlib
import socket
import socketserver
import ssl
import threading
import time

import pytest

from tests.support.certificates import make_authority
from tests.support.client_steps import slow_name_server
from tests.support.fake_admin import TOKEN, error, running
from ticketing.operate.api_client.client import (
    AdminAccess,
    AdminClient,
    call,
    fetch_statuses,
    operator,
    require_any,
    run_blocking,
)
from ticketing.operate.api_client.errors import AdminError
from ticketing.operate.api_client.leader import LeaderClient
from ticketing.operate.config.directory.create import plan_cluster, write_cluster
from ticketing.protocol.reports.models import Page


@pytest.fixture
def admin():
    with running() as fake:
        yield fake


def access_to(admin, token=TOKEN):
    return AdminAccess(tuple((name, admin.address(name)) for name in admin.servers), token)


def call_first(access, method="GET", body=None):
    return call(access, access.nodes[0][1], method, "/x", body)


@contextlib.contextmanager
def raw_server(response, tls=None):
    """Send `response` on every connection."""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            with (
                contextlib.suppress(OSError),
                tls.wrap_socket(self.request, server_side=True) if tls else self.request as sock,
            ):
                sock.recv(10_000)
                sock.sendall(response)

    with socketserver.TCPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield AdminAccess((("node-1", f"127.0.0.1:{server.server_address[1]}"),), TOKEN)
        finally:
            server.shutdown()


def test_command_sends_token_operator_and_body(admin):
    admin.on("POST", "/x", {"accepted": True})
    assert call_first(access_to(admin), "POST", {"to": "node-2"}) == {"accepted": True}
    (request,) = admin.commands()
    assert request.body == {"to": "node-2"}
    assert request.headers["authorization"] == f"Bearer {TOKEN}"
    assert request.headers["ticketing-operator"] == operator()


def test_api_error_keeps_its_code_and_hint(admin):
    admin.on("GET", "/x", error(409, "no_transfer", "no successor", hint="retry"))
    with pytest.raises(AdminError) as raised:
        call_first(access_to(admin))
    assert (raised.value.code, raised.value.hint) == ("no_transfer", "retry")


INVALID = {
    "not HTTP": b"TICKETING/1 nonce\r\n\r\n",
    "HTML": b"HTTP/1.0 200 OK\r\n\r\n<html>",
    "array": b"HTTP/1.0 200 OK\r\n\r\n[1]",
    "no error object": b"HTTP/1.0 500 Oops\r\n\r\n{}",
    "redirect": b"HTTP/1.0 307 Moved\r\nLocation: /y\r\n\r\n{}",
    "deep nesting": b'HTTP/1.0 200 OK\r\n\r\n{"a":' + b"[" * 50_000,
    "too large": b"HTTP/1.0 200 OK\r\n\r\n{}" + b" " * 200_000,
}


def read_first(access):
    return run_blocking(access, lambda client: client.read(access.nodes[0][1], "/x", Page, timeout_s=10))


def test_a_model_is_read_although_one_field_has_the_wrong_type(admin):
    admin.on("GET", "/x", {"next": 7, "newest_token": "9"})
    assert read_first(access_to(admin)) == Page(newest_token="9")


@pytest.mark.parametrize("fetch", [call_first, read_first])
@pytest.mark.parametrize("name", INVALID)
def test_invalid_response_is_reported(name, fetch, monkeypatch):
    monkeypatch.setattr("ticketing.operate.api_client.client.RESPONSE_BYTES_MAX", 100_000)
    with raw_server(INVALID[name]) as access, pytest.raises(AdminError) as raised:
        fetch(access)
    assert raised.value.code == "not_an_admin_plane"
    assert access.nodes[0][1] in str(raised.value)


def test_closed_connection_means_unreachable():
    with raw_server(b"") as access, pytest.raises(AdminError) as raised:
        call_first(access)
    assert raised.value.code == "unreachable"


def test_tls_accepts_only_the_configured_ca(tmp_path):
    for name in ("ours", "other"):
        write_cluster(plan_cluster(nodes=1, tls=True, now_ms=int(time.time() * 1_000)), tmp_path / name)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "ours/node-1/tls/node.pem", tmp_path / "ours/node-1/tls/node.key")

    def reply(server_tls, mode):
        with raw_server(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}", server_tls) as access:
            return fetch_statuses(access._replace(tls=str(mode)))[0]

    assert reply(context, tmp_path / "ours/ca/ca.pem").body == {}
    assert reply(context, "insecure-skip-verify").body == {}
    for server_tls, mode in (
        (context, tmp_path / "other/ca/ca.pem"),
        (context, "system-roots"),
        (None, "system-roots"),
    ):
        error = reply(server_tls, mode).error
        assert (error.code, "TLS failed" in str(error)) == ("tls", True)


async def test_a_running_client_follows_its_ca_file(tmp_path):
    old, new = (make_authority(tmp_path / name) for name in ("old", "new"))
    ca = tmp_path / "ca.pem"
    ca.write_text(old.ca.read_text())

    async def accepts(issuer):
        files, context = issuer.issue("node", "127.0.0.1"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(files.certificate, files.key)
        with raw_server(
            b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\n{}", context
        ) as node:
            return (await client.reply(*node.nodes[0], "/", timeout_s=10)).error is None

    async with AdminClient(AdminAccess((), TOKEN, str(ca))) as client:
        assert (await accepts(old), await accepts(new)) == (True, False)
        ca.unlink()
        assert (await accepts(old), await accepts(new)) == (True, False)
        ca.write_text(new.ca.read_text()[:100])  # A copy is under way.
        assert (await accepts(old), await accepts(new)) == (True, False)
        ca.write_text(new.ca.read_text())
        assert (await accepts(old), await accepts(new)) == (False, True)


def test_proxy_variables_are_ignored(admin, monkeypatch):
    monkeypatch.delenv("no_proxy", raising=False)
    monkeypatch.delenv("NO_PROXY", raising=False)
    monkeypatch.setenv("http_proxy", f"http://{admin.address('node-2')}")
    admin.on("GET", "/x", {"direct": True}, "node-1")
    assert call_first(access_to(admin)) == {"direct": True}


def test_silent_and_stopped_nodes_get_a_reply_each(admin):
    admin.statuses({"place": "node-1"}, None)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        nodes = (*access_to(admin).nodes[:2], ("node-3", f"127.0.0.1:{silent.getsockname()[1]}"))
        replies = fetch_statuses(AdminAccess(nodes, TOKEN), timeout_s=1)
    assert require_any(replies)[0].status.place == "node-1"
    assert [reply.error.code for reply in replies[1:]] == ["unreachable"] * 2
    with pytest.raises(AdminError) as raised:
        require_any(replies[1:])
    assert raised.value.code == "unreachable"
    assert "ticketing node start --all" in str(raised.value.hint)


def test_authentication_failure_outranks_unreachable_nodes(admin):
    admin.stop("node-1")
    with pytest.raises(AdminError) as raised:
        require_any(fetch_statuses(access_to(admin, "wrong")))
    assert raised.value.code == "unauthorized"


def test_unusable_ca_file_is_a_tls_error(admin, tmp_path):
    replies = fetch_statuses(access_to(admin)._replace(tls=str(tmp_path / "missing.pem")))
    assert [reply.error.code for reply in replies] == ["tls"] * 3


@pytest.mark.parametrize(
    ("tls", "address", "trusted"),
    [
        ("off", "a.invalid:1", True),
        ("off", "127.0.0.1:2", True),
        ("off", "b.invalid:1", False),
        ("insecure-skip-verify", "b.invalid:1", False),
        ("/ca.pem", "b.invalid:1", True),
        ("/ca.pem", "not an address", False),
    ],
)
def test_token_goes_only_to_configured_verified_or_local_addresses(tls, address, trusted):
    assert AdminAccess((("node-1", "a.invalid:1"),), TOKEN, tls).trusts(address) is trusted


@pytest.mark.slow
def test_slow_lookup_does_not_count_towards_the_timeout(admin, monkeypatch):
    slow_name_server(monkeypatch, 3.5)
    admin.on("GET", "/x", {"found": True}, "node-1")
    access = AdminAccess((("node-1", admin.address("node-1").replace("127.0.0.1", "n.test")),), TOKEN)
    assert call_first(access) == {"found": True}


def test_failed_lookups_are_not_mistaken_for_stopped_nodes(monkeypatch):
    slow_name_server(monkeypatch, 0)
    with pytest.raises(AdminError, match=r"the DNS lookup of gone\.test failed") as failed:
        require_any(fetch_statuses(AdminAccess((("node-1", "gone.test:7225"),), TOKEN)))
    assert ("resolv.conf" in str(failed.value.hint), "ticketing form" in str(failed.value.hint)) == (
        True,
        False,
    )


def test_blocking_call_works_inside_a_running_loop(admin):
    async def main():
        return call_first(access_to(admin))

    admin.on("GET", "/x", {"ok": True})
    assert asyncio.run(main()) == {"ok": True}


def test_unknown_outcome_is_not_hidden_by_later_errors(admin):
    first = iter([error(503, "indeterminate", "leadership was lost")])
    admin.on("POST", "/x", lambda _: next(first, error(503, "no_leader", "electing")))
    with pytest.raises(AdminError) as raised:
        LeaderClient(access_to(admin)).request("POST", "/x", {"id": "1"}, within_s=1)
    assert raised.value.code == "indeterminate"
