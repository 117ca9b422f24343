"""A test CA whose certificates pass strict X.509 verification, unless a test asks for easy-rsa's form."""

import datetime
import ipaddress
import ssl
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from ticketing.server.shell.settings import TlsFiles

CA_USAGE = x509.KeyUsage(
    *[False] * 5, key_cert_sign=True, crl_sign=True, encipher_only=False, decipher_only=False
)


class Authority:
    """Issues certificates into a directory. With a `parent`, it is an intermediate, and they include their chain."""

    def __init__(self, folder: Path, parent: Authority | None = None, *, easy_rsa: bool = False) -> None:
        self.folder = folder
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"test CA {folder.name}")])
        self.ca = folder / "ca.pem"
        issuer = parent or self
        certificate = (
            issuer._builder(self._name, self._key.public_key(), datetime.timedelta(days=30))
            .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=not easy_rsa)
            .add_extension(CA_USAGE, critical=not easy_rsa)
            .sign(issuer._key, hashes.SHA256())
        )
        self.ca.write_bytes(certificate.public_bytes(serialization.Encoding.PEM))
        self._chain = self.ca.read_bytes() + parent._chain if parent else b""

    def _builder(
        self, subject: x509.Name, key: ec.EllipticCurvePublicKey, ends_in: datetime.timedelta
    ) -> x509.CertificateBuilder:
        now = datetime.datetime.now(datetime.UTC)
        return (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(self._name)
            .public_key(key)
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - datetime.timedelta(days=2))
            .not_valid_after(now + ends_in)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()), critical=False
            )
        )

    def issue(
        self, name: str, *hosts: str, ends_in: datetime.timedelta = datetime.timedelta(days=30)
    ) -> TlsFiles:
        key = ec.generate_private_key(ec.SECP256R1())
        names: list[x509.GeneralName] = []
        for host in hosts:
            try:
                names.append(x509.IPAddress(ipaddress.ip_address(host)))
            except ValueError:
                names.append(x509.DNSName(host))
        usage = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
        certificate = (
            self._builder(
                x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)]), key.public_key(), ends_in
            )
            .add_extension(x509.SubjectAlternativeName(names), critical=False)
            .add_extension(x509.ExtendedKeyUsage(usage), critical=False)
            .sign(self._key, hashes.SHA256())
        )
        files = TlsFiles(
            ca=self.ca, certificate=self.folder / f"{name}.pem", key=self.folder / f"{name}-key.pem"
        )
        files.certificate.write_bytes(certificate.public_bytes(serialization.Encoding.PEM) + self._chain)
        files.key.write_bytes(
            key.private_bytes(
                serialization.Encoding.PEM,
                serialization.PrivateFormat.PKCS8,
                serialization.NoEncryption(),
            )
        )
        return files

    def client_context(self) -> ssl.SSLContext:
        return ssl.create_default_context(cafile=str(self.ca))


def make_authority(folder: Path, parent: Authority | None = None, *, easy_rsa: bool = False) -> Authority:
    folder.mkdir(exist_ok=True)
    return Authority(folder, parent, easy_rsa=easy_rsa)
