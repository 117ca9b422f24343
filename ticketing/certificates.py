"""The certificate check shared by node start-up, reload, peer links, `doctor` and `cert show`.

The check performs real TLS handshakes in memory, so it applies OpenSSL's own rules for chains, dates and key usage.
"""

from __future__ import annotations

import contextlib
import ipaddress
import ssl
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from ticketing.protocol.tls_errors import has_expired

_HANDSHAKE_ROUNDS = 3
"""Enough round trips for TLS 1.2 and 1.3."""


class CertificateCheck(NamedTuple):
    """The result of checking a node's certificate."""

    error: str
    """Why some peer or client would reject the certificate. Empty if all accept it."""
    expires_ms: int | None = None
    """The chain's earliest expiry in Unix milliseconds. None unless it passes ordinary, non-strict verification."""
    expired: bool = False

    def is_worse_than(self, other: CertificateCheck) -> bool:
        """Whether replacing `other` with this certificate would lock out peers or clients."""
        return bool(self.error) and (
            not other.error or (self.expires_ms is None and other.expires_ms is not None)
        )


class NodeCertificate:
    """A node's certificate chain, key and trusted CAs, as the files were when this object was created."""

    def __init__(self, ca: Path, certificate: Path, key: Path) -> None:
        self._load_error = ""
        self._server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._strict_client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        # `ssl.create_default_context` sets this flag from Python 3.13 on.
        self._strict_client.verify_flags |= ssl.VERIFY_X509_STRICT
        for context in (self._server, self._client, self._strict_client):
            context.verify_mode = ssl.CERT_REQUIRED
            source = str(ca)
            try:
                context.load_verify_locations(cafile=ca)
                source = f"{certificate} with the key {key}"
                context.load_cert_chain(certificate, key, password=_reject_passphrase)
            except (OSError, ValueError) as error:
                self._load_error = f"cannot load {source}: {_reason(error)}"
                break

    def check(self, hosts: Sequence[str]) -> CertificateCheck:
        """Check that the certificate is valid now for each of `hosts`, as TLS server and as TLS client.

        The first host is the one that peers connect to. A wildcard name does not count for it, because one
        such certificate could impersonate every node.
        """
        if self._load_error:
            return CertificateCheck(self._load_error)
        try:
            connection, *_ = (self._handshake(self._client, host) for host in dict.fromkeys(hosts))
        except ssl.SSLError as error:
            message = f"peers and clients would reject the certificate: {_reason(error)}"
            return CertificateCheck(message, expired=has_expired(error))
        if not names_match_host(subject_names(connection.getpeercert() or {}), hosts[0]):
            return CertificateCheck(
                f"peers would reject the certificate: subjectAltName must list {hosts[0]} exactly;"
                " wildcards and the common name do not count"
            )
        expires_ms = chain_expiry_ms(connection)
        try:
            self._handshake(self._strict_client, hosts[0])
        except ssl.SSLError as error:
            message = f"clients on Python 3.13 or later would reject the certificate: {_reason(error)}"
            return CertificateCheck(message, expires_ms)
        return CertificateCheck("", expires_ms)

    def _handshake(self, context: ssl.SSLContext, host: str) -> ssl.SSLObject:
        to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
        client = context.wrap_bio(to_client, to_server, server_hostname=host)
        server = self._server.wrap_bio(to_server, to_client, server_side=True)
        for side in (client, server) * _HANDSHAKE_ROUNDS:
            with contextlib.suppress(ssl.SSLWantReadError):
                side.do_handshake()
        server.do_handshake()  # Raises if the handshake is incomplete.
        return client


def chain_expiry_ms(connection: ssl.SSLObject | ssl.SSLSocket) -> int | None:
    """Return when the peer's verified chain expires, in Unix milliseconds, or None if it was not verified.

    A CA can expire before a certificate that it has signed. Trusted CAs outside the chain do not count.
    """
    if not connection.getpeercert():
        return None
    # The public method needs Python 3.13, and decoding its result needs a package that is slow to import.
    try:
        chain = connection._sslobj.get_verified_chain()  # type: ignore[union-attr]
        return min(ssl.cert_time_to_seconds(each.get_info()["notAfter"]) for each in chain) * 1000
    except AttributeError:
        from cryptography.x509 import load_der_x509_certificate

        chain = map(load_der_x509_certificate, connection.get_verified_chain())  # type: ignore[union-attr, unused-ignore]
        return int(min(each.not_valid_after_utc for each in chain).timestamp()) * 1000


def subject_names(certificate: dict[str, Any]) -> tuple[str, ...]:
    """Return the DNS names and IP addresses in a result of `SSLObject.getpeercert`."""
    return tuple(
        name for kind, name in certificate.get("subjectAltName", ()) if kind in ("DNS", "IP Address")
    )


def names_match_host(names: Iterable[str], host: str) -> bool:
    """Whether a certificate with these names identifies `host` as a peer (RFC 9525, without wildcards)."""
    return _normalize(host) in map(_normalize, names)


def _normalize(name: str) -> object:
    try:
        return ipaddress.ip_address(name)
    except ValueError:
        return name.rstrip(".").lower()


def _reject_passphrase() -> str:
    # Without a callback, OpenSSL prompts on the terminal.
    raise ValueError("the key is encrypted; remove its passphrase")


def _reason(error: Exception) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return error.verify_message
    return str(getattr(error, "reason", None) or error).replace("_", " ").lower()
