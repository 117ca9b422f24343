"""What the library and the commands accept from a node."""

import contextlib
import logging
import ssl

import pytest

from tests.support.tls_files import HOST, VALID, write_tls_files
from ticketing.client.options import tls
from ticketing.operate.api_client.trust import Trust
from ticketing.server.shell.net.tls import TlsStream, server_context

LOGGER = logging.getLogger(__name__)
REFUSED = {
    "other root": "issuer",
    "missing intermediate": "issuer",
    "intermediate that is no CA": "invalid CA",
    "intermediate that may not sign": "invalid CA|key usage",
    "other host": "mismatch",
    "expired": "expired",
    "not yet valid": "not yet valid",
    "client only": "purpose",
}


@pytest.fixture(autouse=True)
def _defaults_of_python_3_13(monkeypatch):
    create = ssl.create_default_context

    def create_strict(**options):
        context = create(**options)
        context.verify_flags |= ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
        return context

    monkeypatch.setattr(ssl, "create_default_context", create_strict)


def contexts(ca):
    yield tls.context(ca, LOGGER)
    yield tls.context(ca.read_bytes(), LOGGER)
    trust = Trust(str(ca))
    yield trust.context()
    ca.write_text(ca.read_text() + "\n")
    yield trust.context()


def connect(context, identity):
    client, server = TlsStream(context, dialled_host=HOST), TlsStream(server_context(*identity))
    client.advance(b"")
    server.advance(client.outgoing())
    assert client.advance(server.outgoing())


@pytest.mark.parametrize("case", [*VALID, "wildcard", *REFUSED])
def test_a_named_ca_is_checked_for_chain_name_dates_and_usage_only(tmp_path, case):
    ca, *identity = write_tls_files(tmp_path, case)
    for context in contexts(ca):
        refusal = pytest.raises(ssl.SSLCertVerificationError, match=REFUSED.get(case))
        with refusal if case in REFUSED else contextlib.nullcontext():
            connect(context, identity)


def test_the_system_roots_keep_pythons_rules():
    for context in (tls.context("system-roots", LOGGER), Trust("system-roots").context()):
        assert context.verify_flags & ssl.VERIFY_X509_STRICT


def test_an_intermediate_stays_enough_where_python_allows_that(tmp_path):
    ca, *identity = write_tls_files(tmp_path, "intermediate")
    chain = identity[0].read_text()
    ca.write_text(chain[chain.rindex("-----BEGIN") :])
    for context in contexts(ca):
        connect(context, identity)
