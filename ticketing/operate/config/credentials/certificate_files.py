"""Read certificates and plan the renewal of node certificates. Nothing here writes a file."""

import contextlib
import datetime
import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

from ticketing.common.advice import Prose, cmd
from ticketing.common.inputs.files import read_bytes
from ticketing.common.inputs.layout import CA_FOLDER
from ticketing.common.inputs.problems import ConfigError, config_error
from ticketing.common.paths import exists
from ticketing.operate.config.check import check_certificate
from ticketing.operate.config.credentials.certificate_info import CertificateInfo, expires_soon
from ticketing.operate.config.credentials.certificate_names import NameChange
from ticketing.operate.config.directory.journal import Changes
from ticketing.operate.config.external import SWITCH_HINT
from ticketing.operate.config.issuing import Pem, is_root, make_node_certificate
from ticketing.operate.config.load import LoadedNode
from ticketing.operate.config.topology import certificate_hosts
from ticketing.protocol.reports.expiry import DAY_MS, Period
from ticketing.protocol.reports.platforms import in_pod


def load_certificates(path: Path) -> list[x509.Certificate]:
    """Return every certificate of a PEM file, or raise `ConfigError` if there is none."""
    try:
        return x509.load_pem_x509_certificates(read_bytes(path))
    except ValueError:
        raise config_error("holds no valid PEM certificate", file=path) from None


def host_names(certificate: x509.Certificate) -> list[str]:
    """Return the DNS names and IP addresses that a certificate lists."""
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound, ValueError:
        return []
    return [*names.get_values_for_type(x509.DNSName), *map(str, names.get_values_for_type(x509.IPAddress))]


def describe_certificates(node: LoadedNode) -> list[CertificateInfo]:
    """Describe a node's files: its own certificate first, and the CAs that it trusts last.

    An intermediate CA is listed between them if it is the first of the chain to expire, or expires soon.
    """
    own, *intermediates = _describe_file(node.tls.certificate)
    result = check_certificate(node)
    soon = {period[1] for period in result.periods if expires_soon(period)}
    notable_ends = {result.expires_ms, *soon} - {own.ends_ms}
    limiting = [each for each in intermediates if each.ends_ms in notable_ends]
    own = own._replace(node=node.name, fault=result.error)
    return [own, *limiting, *_describe_file(node.tls.ca)]


def describe_loaded(
    node: LoadedNode, served: x509.Certificate, periods: Sequence[Period], fault: str
) -> list[CertificateInfo]:
    """Like `describe_certificates`, from the certificate that a node serves and the `periods` of its chain."""
    own = _describe(Path(node.pair.certificate), served)
    own = own._replace(node=node.name, fault=fault or own.fault)
    intermediates = [_describe_intermediate(own.file, period) for period in periods[1:-1]]
    limiting = [each for each in intermediates if each.ends_ms < own.ends_ms or expires_soon(each.period)]
    return [own, *limiting, *_describe_file(node.tls.ca)]


def _describe_file(path: Path) -> list[CertificateInfo]:
    return [_describe(path, certificate) for certificate in load_certificates(path)]


def _describe(path: Path, certificate: x509.Certificate) -> CertificateInfo:
    now = datetime.datetime.now(datetime.UTC)
    start, end = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    common_name = certificate.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
    return CertificateInfo(
        file=path,
        subject=str(common_name[0].value) if common_name else certificate.subject.rfc4514_string(),
        names=tuple(host_names(certificate)),
        begins_ms=int(start.timestamp() * 1000),
        ends_ms=int(end.timestamp() * 1000),
        days_left=(end - now).days,
        fault="" if start <= now < end else f"is valid only from {start} to {end}",
    )


def _describe_intermediate(path: Path, period: Period) -> CertificateInfo:
    """A running node reports nothing about an intermediate CA but its period."""
    begins_ms, ends_ms = period
    return CertificateInfo(
        file=path,
        subject="intermediate CA",
        names=(),
        begins_ms=int(begins_ms),
        ends_ms=int(ends_ms),
        days_left=int((ends_ms - time.time() * 1_000) // DAY_MS),
    )


def has_built_in_ca(node: LoadedNode) -> bool:
    """Whether our commands made every CA that the node trusts. Only then may a hint advise replacing them."""
    return all(
        is_root(ca) and ca.subject.rfc4514_string().startswith(("CN=ticketing cluster", "CN=ticketing CA "))
        for ca in load_certificates(node.tls.ca)
    )


def signing_ca(root: Path) -> Pem:
    """Return `ca/ca.key` with its certificate and that one's issuers from `ca/ca.pem`, or raise `ConfigError`."""
    key_file, bundle = root / CA_FOLDER / "ca.key", root / CA_FOLDER / "ca.pem"
    try:
        key = read_bytes(key_file)
    except ConfigError as error:
        hint: Prose = "run this command on the machine that has the CA key; " + SWITCH_HINT
        if in_pod() and not exists(key_file.parent):
            hint = "if the chart has tls.existingSecret, renew that Secret instead; the nodes reload it"
        raise ConfigError(error.problems, hint) from None
    with contextlib.suppress(ValueError, TypeError):
        public_key = load_pem_private_key(key, password=None).public_key()
        for certificate in (known := _without_renewed(load_certificates(bundle))):
            if certificate.public_key() == public_key:
                chain = _chain(certificate, known)
                return Pem(b"".join(each.public_bytes(Encoding.PEM) for each in chain), key)
    hint = "if it is the key of an intermediate CA, append that CA's certificate to ca/ca.pem; " + SWITCH_HINT
    raise config_error(f"is not the unencrypted key of a certificate in {bundle}", file=key_file, hint=hint)


def _without_renewed(known: Sequence[x509.Certificate]) -> list[x509.Certificate]:
    """Leave out each intermediate that was renewed with the same key, because a chain would expire with it."""
    now = datetime.datetime.now(datetime.UTC)

    def renews(new: x509.Certificate, old: x509.Certificate) -> bool:
        return (
            (new.subject, new.issuer) == (old.subject, old.issuer)
            and new.not_valid_before_utc <= now
            and new.not_valid_after_utc > old.not_valid_after_utc
            and new.public_key() == old.public_key()
        )

    return [old for old in known if is_root(old) or not any(renews(new, old) for new in known)]


def _chain(certificate: x509.Certificate, known: Sequence[x509.Certificate]) -> list[x509.Certificate]:
    """Return a certificate followed by its issuers, as far as `known` has them."""
    others = [each for each in known if each != certificate]
    issuer = next((each for each in others if _has_signed(each, certificate)), None)
    return [certificate] if issuer is None or is_root(certificate) else [certificate, *_chain(issuer, others)]


def omitted_intermediates(node: LoadedNode) -> list[str]:
    """Return the names of the intermediate CAs that the node finds among its trusted CAs but does not present."""
    try:
        presented, trusted = load_certificates(node.tls.certificate), load_certificates(node.tls.ca)
    except ConfigError:
        return []  # OpenSSL accepts some files that this parser does not.
    chain = _chain(presented[0], [*presented, *trusted])
    return [each.subject.rfc4514_string() for each in chain if each not in presented and not is_root(each)]


def is_issued_by(node: LoadedNode, ca: Pem) -> bool:
    """Whether `ca` signed the certificate in the node's files."""
    return _has_signed(ca.parsed, load_certificates(node.tls.certificate)[0])


def _has_signed(issuer: x509.Certificate, certificate: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(issuer)
    except ValueError, TypeError, InvalidSignature:
        return False
    return True


def further_names(node: LoadedNode) -> list[str]:
    """Return the names that the certificate in a node's files lists besides the node's own hosts."""
    own = {host.rstrip(".") for host in certificate_hosts(node.spec)}
    return [name for name in host_names(load_certificates(node.tls.certificate)[0]) if name not in own]


def shared_names(nodes: Sequence[LoadedNode]) -> list[str]:
    """Return the further names that a new node needs too: those that most of the readable certificates list.

    A majority is enough, because the files of a host that was down may have missed a change.
    """
    lists = []
    for node in nodes:
        with contextlib.suppress(ConfigError):  # The damaged file may be the reason for the replacement.
            lists += [further_names(node)] if node.settings.tls else []
    counts = Counter(name for names in lists for name in dict.fromkeys(names))
    return [name for name, count in counts.items() if 2 * count > len(lists)]


def issue(node: LoadedNode, ca: Pem, change: NameChange = NameChange()) -> Pem:  # noqa: B008 - immutable
    """Issue a new key and certificate for a node. It keeps the names of the current one, apart from `change`."""
    if set(ca.chain).isdisjoint(load_certificates(node.tls.ca)):
        hint = (
            "copy ca/ca.pem there; during a CA rotation, run "
            + cmd.CERT_ADD_CA
            + " for all nodes; "
            + SWITCH_HINT
        )
        raise config_error("does not contain the signing CA", file=node.tls.ca, hint=hint)
    names = list(dict.fromkeys((*certificate_hosts(node.spec), *change.applied_to(further_names(node)))))
    try:
        return make_node_certificate(ca, node.name, names, datetime.datetime.now(datetime.UTC))
    except (ValueError, TypeError, x509.ExtensionNotFound) as error:
        raise config_error(f"cannot sign with the CA in {CA_FOLDER}/: {error}") from None


def renew_certificates(nodes: Sequence[LoadedNode], ca: Pem, change: NameChange = NameChange()) -> Changes:  # noqa: B008
    """Give each node a new key and certificate. A node that reloads between the two files keeps its old pair."""
    changes: Changes = {}
    for node in nodes:
        changes[node.tls.certificate], changes[node.tls.key] = issue(node, ca, change)
    return changes
