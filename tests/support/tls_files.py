"""A node's TLS files as external CAs issue them, both valid and invalid."""

import datetime

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

HOST = "a.locks.example"
PEM = serialization.Encoding.PEM
CA = x509.BasicConstraints(ca=True, path_length=None)
CA_USAGE = x509.KeyUsage(False, False, False, False, False, True, True, False, False)
SIGNATURE_USAGE = x509.KeyUsage(True, *[False] * 8)
VALID = ("plain", "intermediate", "no key usage", "easy-rsa")
INVALID = (
    "wildcard",
    "common name only",
    "other host",
    "server only",
    "expired",
    "missing intermediate",
    "wrong key",
    "client only",
    "not yet valid",
    "intermediate that is no CA",
    "intermediate that may not sign",
    "other root",
)


def issue(name, issuer, *extensions, days=90, age_days=9, key=None, critical=(CA, CA_USAGE)):
    key = key or ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name.from_rfc4514_string(f"CN={name}")
    issuer_name, issuer_key = (issuer[0].subject, issuer[1]) if issuer else (subject, key)
    now = datetime.datetime.now(datetime.UTC)
    builder = (
        x509.CertificateBuilder(issuer_name, subject, key.public_key(), x509.random_serial_number())
        .not_valid_before(now - datetime.timedelta(days=age_days))
        .not_valid_after(now + datetime.timedelta(days=days))
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer_key.public_key()), False)
    )
    for extension in extensions:
        builder = builder.add_extension(extension, critical=extension in critical)
    return builder.sign(issuer_key, hashes.SHA256()), key


def pem(*parts):
    """Return certificates and keys as one PEM file."""
    return b"".join(
        part.public_bytes(PEM)
        if isinstance(part, x509.Certificate)
        else part.private_bytes(
            PEM, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()
        )
        for part in parts
    )


def delegate(cluster):
    """Put a cluster directory under a new root, with the key of its second intermediate. Return the root's file."""
    root = issue("root", None, CA, CA_USAGE, days=900)
    company = issue("company", root, CA, CA_USAGE, days=900)
    team = issue("team", company, CA, CA_USAGE, days=900)
    (cluster / "ca/ca.key").write_bytes(pem(team[1]))
    (cluster / "ca/ca.pem").write_bytes(pem(root[0], team[0], company[0]))
    for file in (*cluster.glob("node-*/tls/ca.pem"), cluster / "root.pem"):
        file.write_bytes(pem(root[0]))
    return cluster / "root.pem"


def write_tls_files(directory, case, *, root_days=90, intermediate_days=90):
    usage = [] if case == "no key usage" else [CA_USAGE]
    critical = () if case == "easy-rsa" else (CA, CA_USAGE)
    issuer = root = issue("root", None, CA, *usage, days=root_days, critical=critical)
    if "intermediate" in case:
        rights = {
            "intermediate that is no CA": [CA_USAGE],
            "intermediate that may not sign": [CA, SIGNATURE_USAGE],
        }.get(case, [CA, CA_USAGE])
        issuer = issue("intermediate", root, *rights, days=intermediate_days)
    if case == "other root":
        issuer = issue("root", None, CA, CA_USAGE)
    name = {"wildcard": "*.locks.example", "other host": "b.locks.example"}.get(case, HOST)
    extensions = [] if case == "common name only" else [x509.SubjectAlternativeName([x509.DNSName(name)])]
    if case == "server only":
        extensions.append(x509.ExtendedKeyUsage([x509.ExtendedKeyUsageOID.SERVER_AUTH]))
    if case == "client only":
        extensions.append(x509.ExtendedKeyUsage([x509.ExtendedKeyUsageOID.CLIENT_AUTH]))
    dates = {"expired": {"days": -1}, "not yet valid": {"age_days": -1}}.get(case, {})
    leaf, key = issue(HOST, issuer, *extensions, **dates)
    chain = [leaf, issuer[0]] if case.startswith("intermediate") else [leaf]
    key = root[1] if case == "wrong key" else key
    paths = [directory / name for name in ("ca.pem", "node.pem", "node.key")]
    for path, parts in zip(paths, ([root[0]], chain, [key]), strict=True):
        path.write_bytes(pem(*parts))
    return paths
