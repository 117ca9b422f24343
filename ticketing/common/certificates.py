"""The certificate check shared by node start-up, reload, peer links, `doctor` and `cert show`.

The check performs real TLS handshakes in memory, so it applies OpenSSL's own rules for chains, dates and key usage.
"""

import contextlib
import ipaddress
import ssl
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, NamedTuple

lazy from cryptography.x509 import load_der_x509_certificate

from ticketing.common.paths import is_file
from ticketing.common.tls_errors import has_expired

_HANDSHAKE_ROUNDS = 3
"""Enough round trips for TLS 1.2 and 1.3."""

_REMEDIES = {
    2: "{ca} has only an intermediate CA, so add the root to it",
    18: "{certificate} is self-signed, so get one from a CA in {ca}",
    19: "{ca} lacks the root of the chain in {certificate}, so add it",
    20: "put the intermediate CAs after the certificate in {certificate}, and their root in {ca}",
    26: "{certificate} and its CAs must allow both server and client authentication (serverAuth, clientAuth)",
}
"""What is missing, by OpenSSL's `X509_V_ERR` code. Its own messages name no file."""

Periods = tuple[tuple[int, int], ...]
"""When each certificate of a chain becomes valid and when it expires, in Unix milliseconds. The root comes last."""


class TlsFilesError(Exception):
    """A TLS file is unusable. The message names the file and the reason."""


class CertificateCheck(NamedTuple):
    """The result of checking a node's certificate."""

    error: str
    """Why peers or clients would reject the certificate. Empty if a node can use it."""
    periods: Periods = ()
    """Empty if there is an error."""
    expired: bool = False

    @property
    def expires_ms(self) -> int | None:
        """The earliest expiry in `periods`."""
        return min((ends_ms for _, ends_ms in self.periods), default=None)


class NodeCertificate:
    """A node's certificate chain, key and trusted CAs, as the files were when this object was created."""

    def __init__(self, ca: Path, certificate: Path, key: Path) -> None:
        self._files = {"ca": ca, "certificate": certificate}
        self._load_error = ""
        self._server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        for context in (self._server, self._client):
            context.verify_mode = ssl.CERT_REQUIRED
            try:
                load_ca(context, ca)
                load_identity(context, certificate, key)
            except (TlsFilesError, OSError) as error:
                self._load_error = f"cannot load {error}"
                break

    def check(self, hosts: Sequence[str]) -> CertificateCheck:
        """Check that the certificate is valid now for each of `hosts`, as TLS server and as TLS client.

        The first host is the one that peers connect to. A wildcard name does not count for it, because one
        such certificate could impersonate every node.
        """
        if self._load_error:
            return CertificateCheck(self._load_error)
        try:
            connection, *_ = (self._handshake(host) for host in dict.fromkeys(hosts))
        except ssl.SSLError as error:
            message = f"peers and clients would reject the certificate: {reason_of(error)}"
            if remedy := _REMEDIES.get(getattr(error, "verify_code", 0)):
                message += "; " + remedy.format_map(self._files)
            return CertificateCheck(message, expired=has_expired(error))
        if not names_match_host(subject_names(connection.getpeercert() or {}), hosts[0]):
            return CertificateCheck(
                f"peers would reject the certificate: subjectAltName must list {hosts[0]} exactly;"
                " wildcards and the common name do not count"
            )
        return CertificateCheck("", chain_periods(connection))

    def _handshake(self, host: str) -> ssl.SSLObject:
        to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
        client = self._client.wrap_bio(to_client, to_server, server_hostname=host)
        server = self._server.wrap_bio(to_server, to_client, server_side=True)
        for side in (client, server) * _HANDSHAKE_ROUNDS:
            with contextlib.suppress(ssl.SSLWantReadError):
                side.do_handshake()
        server.do_handshake()  # Raises if the handshake is incomplete.
        return client


def load_ca(context: ssl.SSLContext, ca: Path) -> None:
    """Trust the CAs in a PEM file, or raise `TlsFilesError`."""
    try:
        context.load_verify_locations(cafile=ca)
    except (OSError, ValueError) as error:
        raise TlsFilesError(_lack(ca, "CERTIFICATE") or f"{ca}: {reason_of(error)}") from error


def load_identity(context: ssl.SSLContext, certificate: Path, key: Path) -> None:
    """Load a chain and its key, which may share one PEM file, or raise `TlsFilesError`."""
    for path in (certificate, key):
        if not is_file(path):  # OpenSSL would wait for a pipe's writer.
            raise TlsFilesError(f"{path}: no such file")
    try:
        context.load_cert_chain(certificate, key, password=_reject_passphrase)
    except (OSError, ValueError) as error:  # Includes SSLError.
        message = f"{certificate} with {key}: {reason_of(error)}"
        # OpenSSL gives the second reason for a key of another algorithm.
        if getattr(error, "reason", None) in ("KEY_VALUES_MISMATCH", "NO_CERTIFICATE_ASSIGNED"):
            message += "; the key must belong to the first certificate in the file"
        raise TlsFilesError(
            _lack(certificate, "CERTIFICATE") or _lack(key, "PRIVATE KEY") or message
        ) from error


def _lack(path: Path, label: str) -> str:
    """Say why a file has no PEM block with this label, or return "". OpenSSL would only say `PEM lib`."""
    try:
        content = path.read_bytes()
    except OSError as error:
        return f"{path}: {reason_of(error)}"
    if b"----------BEGIN" in content:
        return f"{path}: two PEM blocks share a line; put a line break between them"
    return "" if f"{label}-----".encode() in content else f"{path}: holds no {label.lower()} in PEM format"


def chain_periods(connection: ssl.SSLObject | ssl.SSLSocket) -> Periods:
    """Return the validity periods of the peer's chain, or nothing if it was not verified.

    A CA can expire before a certificate that it has signed. Trusted CAs outside the chain do not count.
    """
    if not connection.getpeercert():
        return ()
    # Decoding the result of the public method needs a package that is slow to import.
    try:
        chain = connection._sslobj.get_verified_chain()  # type: ignore[union-attr]
        seconds = [
            [ssl.cert_time_to_seconds(each.get_info()[key]) for key in ("notBefore", "notAfter")]
            for each in chain
        ]
    except AttributeError:
        chain = map(load_der_x509_certificate, connection.get_verified_chain())  # type: ignore[union-attr, unused-ignore]
        seconds = [
            [each.not_valid_before_utc.timestamp(), each.not_valid_after_utc.timestamp()] for each in chain
        ]
    return tuple((int(begins) * 1000, int(ends) * 1000) for begins, ends in seconds)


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


def reason_of(error: BaseException) -> str:
    """Return a short description of a TLS or system error."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return error.verify_message or str(error)
    if isinstance(error, ssl.SSLError):
        return (getattr(error, "reason", None) or str(error)).replace("_", " ").lower()
    if isinstance(error, OSError):
        return error.strerror or str(error)
    return str(error)
