"""Plan the files of a cluster whose certificates come from an external CA. Nothing here writes a file."""

import os
from collections.abc import Iterable
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from ticketing.common.inputs.layout import TLS_FOLDER
from ticketing.common.inputs.problems import config_error
from ticketing.operate.config.credentials.certificate_files import load_certificates
from ticketing.operate.config.directory.journal import Changes
from ticketing.operate.config.edit import edited
from ticketing.operate.config.external import Pair, as_external
from ticketing.operate.config.load import LoadedNode


def read_roots(files: Iterable[Path]) -> list[x509.Certificate]:
    """Return the certificates in these files, or raise `ConfigError` if a file has no root CA."""
    found = []
    for file in files:
        found += (certificates := load_certificates(file))
        if not any(each.subject == each.issuer for each in certificates):
            hint = (
                f"give the certificate of {certificates[-1].issuer.rfc4514_string()}, or of the root above it"
            )
            raise config_error("holds no root CA, so no chain could be verified", file=file, hint=hint)
    return list(dict.fromkeys(found))


def as_pem(roots: Iterable[x509.Certificate]) -> bytes:
    """Return a bundle of certificates. Unlike a copy of their file, it cannot carry a private key to the hosts."""
    return b"".join(root.public_bytes(Encoding.PEM) for root in roots)


def external_changes(node: LoadedNode, roots: list[x509.Certificate], patterns: Pair) -> Changes:
    """Return the files with which a node trusts `roots`, and reads its certificate and key from `patterns`."""
    assert node.model.tls is not None
    edits = patterns.on(node.spec).edits()
    changes: Changes = {}
    if os.path.normpath(node.model.tls.ca).startswith(("/", "../")):
        edits["tls.ca"] = inside = f"{TLS_FOLDER}/ca.pem"  # A push cannot reach the other file.
        changes[node.file.parent / inside] = as_pem(roots)
    elif set(load_certificates(node.tls.ca)) != set(roots):
        changes[node.tls.ca] = as_pem(roots)
    return changes | {node.file: as_external(edited(node.file, edits).decode(), patterns).encode()}
