"""Read the cause of a failed TLS handshake."""

_CERT_HAS_EXPIRED = 10
"""OpenSSL's X509_V_ERR_CERT_HAS_EXPIRED."""


def has_expired(error: object) -> bool:
    """Return whether a handshake failed because the peer's certificate or its CA has expired."""
    return getattr(error, "verify_code", 0) == _CERT_HAS_EXPIRED


def wants_certificate(error: object) -> bool:
    """Return whether the server ended a connection because the client showed no certificate."""
    return getattr(error, "reason", "") == "TLSV13_ALERT_CERTIFICATE_REQUIRED"
