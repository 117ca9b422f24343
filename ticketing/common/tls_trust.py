"""How the library and the commands verify a node against the CAs that the user has named."""

import ssl


def trusting(*, file: str | None = None, pem: str | None = None) -> ssl.SSLContext:
    """Return a client's context that trusts the CAs in `file` or `pem`, or raise `OSError`.

    It checks the chain, the host name, the dates and the usage. By default, Python would also demand the exact form
    of RFC 5280. Many company roots lack that form, and an operator cannot change a root.
    """
    assert file or pem, "without a CA, the context would trust the system's roots"
    context = ssl.create_default_context(cafile=file, cadata=pem)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context
