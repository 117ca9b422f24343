"""The certificate check, on certificates such as external CAs issue."""

import time
from types import SimpleNamespace

import pytest
from cryptography.hazmat.primitives.serialization import Encoding

from tests.support.tls_files import (
    CA,
    CA_USAGE,
    HOST,
    INVALID,
    PEM,
    VALID,
    issue,
    write_tls_files,
)
from ticketing.common.certificates import NodeCertificate, chain_periods


@pytest.mark.parametrize("case", VALID + INVALID)
def test_check(tmp_path, case):
    result = NodeCertificate(*write_tls_files(tmp_path, case)).check([HOST])
    assert bool(result.error) == (case in INVALID)
    assert (result.expires_ms is not None) == (case in VALID)


@pytest.mark.parametrize(("root", "intermediate", "earliest"), [(2, 200, 2), (200, 3, 3), (200, 200, 90)])
def test_the_expiry_is_the_earliest_in_the_chain(tmp_path, root, intermediate, earliest):
    ca, *identity = write_tls_files(tmp_path, "intermediate", root_days=root, intermediate_days=intermediate)
    unused, _ = issue("previous root", None, CA, CA_USAGE, days=1)
    ca.write_bytes(unused.public_bytes(PEM) + ca.read_bytes())
    expires_ms = NodeCertificate(ca, *identity).check([HOST]).expires_ms
    assert round((expires_ms / 1000 - time.time()) / 86_400) == earliest


def test_the_expiry_is_found_without_the_private_chain():
    chain = [issue("ca", None, CA, CA_USAGE, days=days)[0].public_bytes(Encoding.DER) for days in (9, 2)]
    connection = SimpleNamespace(getpeercert=lambda: True, get_verified_chain=lambda: chain)
    days = [[round((ms / 1000 - time.time()) / 86_400) for ms in each] for each in chain_periods(connection)]
    assert days == [[-9, 9], [-9, 2]]


def test_every_host_is_checked(tmp_path):
    assert NodeCertificate(*write_tls_files(tmp_path, "plain")).check([HOST, "b.locks.example"]).error
