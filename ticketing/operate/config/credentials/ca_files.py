"""Plan the three steps of a CA rotation: trust the new CA, sign with it, and remove the old one.

Applications trust `ca/ca.pem` and each node trusts its `tls/ca.pem`. Both list two CAs during a rotation.
`ca/ca.key` signs. Between the first two steps, the new CA is in `ca/next.pem` and `ca/next.key`.
"""

import datetime
import secrets
from collections.abc import Sequence
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from ticketing.common.advice import cmd
from ticketing.common.inputs.files import read_bytes
from ticketing.common.inputs.layout import CA_FOLDER
from ticketing.common.inputs.problems import config_error
from ticketing.common.paths import exists, is_file
from ticketing.operate.config.credentials.certificate_files import (
    is_issued_by,
    load_certificates,
    renew_certificates,
    signing_ca,
)
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.config.directory.journal import Changes
from ticketing.operate.config.issuing import Pem, make_ca
from ticketing.operate.config.load import LoadedNode
from ticketing.server.shell.fingerprints import fingerprint

CA_BUNDLE, _KEY, _NEXT, _NEXT_KEY = (
    Path(CA_FOLDER, name) for name in ("ca.pem", "ca.key", "next.pem", "next.key")
)


def next_ca(root: Path) -> Pem | None:
    """Return the CA that has been added but does not sign yet."""
    if is_file(root / _NEXT) and is_file(root / _NEXT_KEY):
        return Pem(read_bytes(root / _NEXT), read_bytes(root / _NEXT_KEY))
    return None


def add_ca(cluster: ClusterDirectory) -> tuple[str, Changes]:
    """Trust a new CA, or the one already added, next to the current one. Return its fingerprint."""
    root, now = cluster.root, datetime.datetime.now(datetime.UTC)
    # OpenSSL looks up issuers by name, so the name is unique.
    new = next_ca(root) or make_ca(f"ticketing CA {now:%Y-%m-%d} {secrets.token_hex(4)}", now)
    # The old key signs nothing here, so a rotation also cures its loss.
    old = signing_ca(root).chain if exists(root / _KEY) else load_certificates(root / CA_BUNDLE)[:1]
    both = [*old, new.parsed]
    if not set(load_certificates(root / CA_BUNDLE)) <= set(both):
        hint = "finish the previous rotation with " + cmd.CERT_REMOVE_CA
        raise config_error("still contains an old CA", file=root / CA_BUNDLE, hint=hint)
    changes: Changes = {root / _NEXT_KEY: new.key, root / _NEXT: new.certificate}
    return _fingerprint(new.parsed), changes | _trust_only(cluster, both)


def use_ca(cluster: ClusterDirectory) -> tuple[str, Changes]:
    """Make the new CA the signing CA and reissue the node certificates. Return its fingerprint."""
    root = cluster.root
    if len(load_certificates(root / CA_BUNDLE)) < 2:
        raise config_error("has no new CA", file=root / CA_BUNDLE, hint="run " + cmd.CERT_ADD_CA + " first")
    new = next_ca(root) or signing_ca(root)
    for file in trust_files(root, cluster.all_nodes()):
        if new.parsed not in load_certificates(file):
            raise config_error("does not contain the new CA yet", file=file, hint="run " + cmd.CERT_ADD_CA)
    changes = {root / _KEY: new.key, root / _NEXT_KEY: None, root / _NEXT: None}
    return _fingerprint(new.parsed), changes | renew_certificates(cluster.nodes(), new)


def remove_old_cas(cluster: ClusterDirectory) -> tuple[list[str], Changes]:
    """Trust only the signing CA. Return the fingerprints of the others."""
    if next_ca(cluster.root):
        raise config_error("the new CA does not sign yet", hint="run " + cmd.CERT_USE_CA + " first")
    current = signing_ca(cluster.root)
    for node in cluster.all_nodes():
        if not is_issued_by(node, current):
            hint = "run " + cmd.CERT_RENEW + " first"
            raise config_error("is still signed by the old CA", file=node.tls.certificate, hint=hint)
    changes = _trust_only(cluster, current.chain)
    old = {_fingerprint(ca) for file in changes for ca in load_certificates(file) if ca not in current.chain}
    return sorted(old), changes


def trust_files(root: Path, nodes: Sequence[LoadedNode]) -> list[Path]:
    """Return the CA bundles of the nodes and of the applications."""
    return list(dict.fromkeys((*(node.tls.ca for node in nodes), root / CA_BUNDLE)))


def _trust_only(cluster: ClusterDirectory, cas: Sequence[x509.Certificate]) -> Changes:
    content = b"".join(ca.public_bytes(Encoding.PEM) for ca in cas)
    files = trust_files(cluster.root, cluster.nodes())
    return {file: content for file in files if set(load_certificates(file)) != set(cas)}


def _fingerprint(certificate: x509.Certificate) -> str:
    return fingerprint(certificate.public_bytes(Encoding.DER))
