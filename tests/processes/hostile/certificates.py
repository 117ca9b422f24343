"""Invalid certificates from a dialling peer, and a half-written certificate rotation."""

import contextlib
import datetime
import signal
import ssl
import tempfile
from pathlib import Path

from tests.processes.hostile.cases import STANDALONE_TLS, THREE_TLS, Case, Target
from tests.processes.hostile.connections import RawTlsConnection
from tests.processes.hostile.peer_port import impostor, run_handshake, secret_of
from tests.processes.hostile.probes import LogReader
from tests.support.cluster import wait_status
from tests.support.waiting import until
from ticketing.operate.config.issuing import NODE_DAYS, Pem, make_ca, make_node_certificate
from ticketing.server.node.peers.handshake import LinkFailure, Refusal

HOSTS = ("127.0.0.1", "localhost")


def _ago(days: float) -> datetime.datetime:
    return datetime.datetime.now(datetime.UTC) - datetime.timedelta(days=days)


def _authority(target: Target) -> Pem:
    folder = target.cluster.folder / "ca"
    return Pem((folder / "ca.pem").read_bytes(), (folder / "ca.key").read_bytes())


def _context(target: Target, pair: Pem | None) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=target.cluster.folder / "ca" / "ca.pem")
    if pair is not None:
        with tempfile.TemporaryDirectory() as folder:
            certificate, key = Path(folder) / "cert.pem", Path(folder) / "key.pem"
            certificate.write_bytes(pair.certificate)
            key.write_bytes(pair.key)
            context.load_cert_chain(certificate, key)
    return context


async def invalid_peer_certificates(target: Target, _seconds: float) -> str:
    """Each attempt uses the correct peer secret."""
    authority = _authority(target)
    presented = {
        "none": None,
        "expired": make_node_certificate(authority, "x", HOSTS, _ago(NODE_DAYS + 3)),
        "not yet valid": make_node_certificate(authority, "x", HOSTS, _ago(-10)),
        "of another authority": make_node_certificate(make_ca("else", _ago(0)), "x", HOSTS, _ago(0)),
    }
    host, secret = await impostor(target), secret_of(target)
    for name, pair in presented.items():
        with contextlib.suppress(ssl.SSLError, ConnectionError):
            connection = await RawTlsConnection.dial(target.node.peer, _context(target, pair))
            try:
                handshake, _sent = await run_handshake(connection, host, secret)
                assert handshake.outcome is None, f"{name}: {handshake.outcome}"
            finally:
                connection.close()
    elsewhere = make_node_certificate(authority, "x", ("elsewhere.example",), _ago(0))
    connection = await RawTlsConnection.dial(target.node.peer, _context(target, elsewhere))
    try:
        handshake, _sent = await run_handshake(connection, host, secret)
        assert isinstance(handshake.outcome, LinkFailure)
        assert handshake.outcome.reason == Refusal.OTHER_CERTIFICATE
    finally:
        connection.close()
    return f"none, {', '.join(list(presented)[1:])}, and one for another host"


async def partial_rotation(target: Target, _seconds: float) -> str:
    """Reload with a new certificate and the old key, then with the matching key."""
    tls = target.node.folder / "tls"
    log, pair = LogReader(target.node.log), make_node_certificate(_authority(target), "x", HOSTS, _ago(0))
    (tls / "node.pem").write_bytes(pair.certificate)
    target.node.signal(signal.SIGHUP)
    await until(lambda: log.events()["reload failed, the former settings stay"], "the reload is refused")
    (await target.session()).close()
    assert (await wait_status(target.node))["process"]["reload_fault"]
    (tls / "node.key").write_bytes(pair.key)
    target.node.signal(signal.SIGHUP)
    await until(lambda: log.events()["reloaded"], "the reload is carried out")
    (await target.session()).close()
    assert (await wait_status(target.node))["process"]["reload_fault"] is None
    return "a new certificate with the former key, then with its own"


CASES = (
    Case(
        "peer: invalid certificates",
        invalid_peer_certificates,
        (THREE_TLS,),
        log="TLS with a peer failed",
    ),
    Case(
        "reload: half-applied",
        partial_rotation,
        (STANDALONE_TLS,),
        log="reload failed, the former settings stay",
    ),
)
