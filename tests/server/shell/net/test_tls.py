"""TLS over memory buffers, its input limits, and certificate reloads."""

import datetime
import itertools
import ssl
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.server.scripted import scripted_server
from tests.support.calls import recorded_calls
from tests.support.certificates import Authority, make_authority
from tests.support.tls_files import HOST, write_tls_files
from ticketing.common.certificates import TlsFilesError, names_match_host
from ticketing.server.shell.net.tls import (
    CHUNK_BYTES,
    HANDSHAKE_BYTES_MAX,
    PartialRecord,
    TlsContexts,
    TlsExcessError,
    TlsStream,
    describe_not_tls,
    first_record_complete,
)
from ticketing.server.shell.settings import TlsFiles

Run = Callable[[Any], Any]


@pytest.fixture(scope="module")
def contexts(authority: Authority) -> TlsContexts:
    return TlsContexts(authority.issue("tls", "127.0.0.1", "node.example"))


def connected_pair(contexts: TlsContexts, clock=time.monotonic) -> tuple[TlsStream, TlsStream]:
    dialler = TlsStream(contexts.peer_outbound, dialled_host="node.example")
    acceptor = TlsStream(contexts.peer_inbound, clock=clock)
    done = dialler.advance(b"")
    while not (acceptor.advance(dialler.outgoing()) and done):
        done = dialler.advance(acceptor.outgoing())
    return dialler, acceptor


@settings(max_examples=40, deadline=None)
@given(messages=st.lists(st.binary(min_size=1, max_size=40_000), max_size=4), cut=st.integers(1, 20_000))
def test_plaintext_is_independent_of_ciphertext_chunking(
    contexts: TlsContexts, messages: list[bytes], cut: int
) -> None:
    dialler, acceptor = connected_pair(contexts)
    ciphertext = b"".join(dialler.encrypt(message) for message in messages) + dialler.close_notify()
    received = bytearray()
    for start in range(0, len(ciphertext), cut):
        assert not acceptor.ended
        received += acceptor.decrypt(ciphertext[start : start + cut])
    assert received == b"".join(messages)
    assert acceptor.ended


def test_record_of_any_size_is_delivered_at_once(contexts: TlsContexts) -> None:
    dialler, acceptor = connected_pair(contexts)
    for size in [*range(1, 1_000), 16_384]:
        assert acceptor.decrypt(dialler.encrypt(bytes(size))) == bytes(size)
        assert not acceptor.ended


@pytest.mark.parametrize("records", [1, 3])
def test_each_small_record_takes_one_read(contexts: TlsContexts, records: int) -> None:
    dialler, acceptor = connected_pair(contexts)
    ciphertext = b"".join(dialler.encrypt(b"request") for _ in range(records))
    with recorded_calls() as calls:
        plaintext = acceptor.decrypt(ciphertext)
    assert plaintext == b"request" * records
    assert calls.builtin.count("_SSLSocket.read") == records
    assert calls.failed == []


def test_a_changed_byte_is_an_error(contexts: TlsContexts) -> None:
    dialler, acceptor = connected_pair(contexts)
    ciphertext = bytearray(dialler.encrypt(b"hello"))
    ciphertext[-1] ^= 1
    with pytest.raises(ssl.SSLError):
        acceptor.decrypt(bytes(ciphertext))


def test_versions_before_1_2_are_refused(contexts: TlsContexts, authority: Authority) -> None:
    old = authority.client_context()
    old.minimum_version = ssl.TLSVersion.MINIMUM_SUPPORTED
    with pytest.warns(DeprecationWarning, match="TLSv1_1"):
        old.maximum_version = ssl.TLSVersion.TLSv1_1
    old.set_ciphers("ALL:@SECLEVEL=0")
    dialler = TlsStream(old, dialled_host="127.0.0.1")
    dialler.advance(b"")
    with pytest.raises(ssl.SSLError):
        TlsStream(contexts.client).advance(dialler.outgoing())


def test_acceptor_reads_the_peer_certificate_names(contexts: TlsContexts) -> None:
    _, acceptor = connected_pair(contexts)
    assert acceptor.certified_hosts() == ("127.0.0.1", "node.example")


@pytest.mark.parametrize(
    ("host", "fits"),
    [
        ("127.0.0.1", True),
        ("NODE.example.", True),
        ("::1", True),
        ("0:0:0:0:0:0:0:1", True),
        ("127.0.0.2", False),
        ("example", False),
        ("*.example", False),
    ],
)
def test_certificate_matches_only_its_hosts(host: str, fits: bool) -> None:
    assert names_match_host(("127.0.0.1", "node.example", "::1"), host) is fits


def test_certificate_without_names_matches_nothing() -> None:
    assert not names_match_host((), "127.0.0.1")


@pytest.mark.parametrize("missing", ["ca", "certificate", "key"])
def test_missing_or_invalid_file_is_named(tmp_path: Path, authority: Authority, missing: str) -> None:
    files = authority.issue("tls-faults", "127.0.0.1")
    paths = {"ca": files.ca, "certificate": files.certificate, "key": files.key}
    paths[missing] = tmp_path / "none.pem"
    with pytest.raises(TlsFilesError, match=r"none\.pem"):
        TlsContexts(TlsFiles(**paths))
    paths[missing].write_text("nonsense")
    with pytest.raises(TlsFilesError, match=r"none\.pem"):
        TlsContexts(TlsFiles(**paths))


def test_mismatched_key_is_reported(authority: Authority) -> None:
    one, other = authority.issue("tls-one", "127.0.0.1"), authority.issue("tls-other", "127.0.0.1")
    with pytest.raises(TlsFilesError, match="mismatch"):
        TlsContexts(TlsFiles(ca=one.ca, certificate=one.certificate, key=other.key))


def test_first_record_completes_at_its_declared_length() -> None:
    record = b"\x16\x03\x01\x00\x03abc"
    assert [first_record_complete(record[:n]) for n in range(9)] == [False] * 8 + [True]
    assert first_record_complete(b"G"), "non-TLS input is rejected without waiting"


@pytest.mark.parametrize(
    ("start", "message"),
    [
        (b"\x16\x03", None),
        (b"", None),
        (b"GET /", "looks like HTTP without TLS"),
        (b"SSH-2.0", "looks like SSH"),
        (b"\0\0\0\x20\x01TKTPEER\x01", "looks like a peer without TLS"),
        (b"\0\0", "does not look like TLS"),
    ],
)
def test_non_tls_input_is_described(start: bytes, message: str | None) -> None:
    assert describe_not_tls(start) == message


@pytest.mark.parametrize(
    ("case", "accepted"), [("wildcard", False), ("easy-rsa", True), ("intermediate", True)]
)
async def test_reload_applies_the_shared_certificate_check(tmp_path, case, accepted):
    ca, certificate, key = write_tls_files(tmp_path, "plain")
    async with scripted_server(
        tmp_path, host=HOST, tls=TlsFiles(ca=ca, certificate=certificate, key=key)
    ) as server:
        before = server.service.loaded()
        write_tls_files(tmp_path, case)
        assert (await server.service.reload() is None) is accepted
        assert (server.service.loaded() != before) is accepted


@pytest.mark.costly(quick=2)
@pytest.mark.parametrize(
    ("days", "message"), [(30, None), (3, None), (0.5, "hours left: 11"), (-1, "expired")]
)
def test_expiring_certificate_is_logged_without_stopping_the_node(
    on_loop: Run, tmp_path: Path, authority: Authority, days: int, message: str | None
) -> None:
    async def scenario() -> None:
        files = authority.issue("tls-alarm", "127.0.0.1", ends_in=datetime.timedelta(days=days))
        async with scripted_server(tmp_path, tls=files) as server:
            await server.service.reload()  # A reload ends with a certificate check.
            assert ("certificate" in server.logged()) is (message is not None)
            assert message is None or message in server.logged()
            assert (server.service.certificate_fault is None) is (days > 0)

    on_loop(scenario())


ONE_DAY_AGO = datetime.timedelta(days=-1)


def issue_invalid(authority: Authority, folder: Path, error: str) -> None:
    """Overwrite `tls-reload` with a certificate that peers and clients reject."""
    match error:
        case "expired":
            authority.issue("tls-reload", "127.0.0.1", ends_in=ONE_DAY_AGO)
        case "mismatch":
            authority.issue("tls-reload", "elsewhere.example")
        case _:
            foreign = make_authority(folder / "other-ca").issue("tls-reload", "127.0.0.1")
            for name in ("tls-reload.pem", "tls-reload-key.pem"):
                (authority.folder / name).write_bytes((foreign.certificate.parent / name).read_bytes())


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("error", ["expired", "mismatch", "issuer"])
def test_reload_keeps_a_valid_certificate_over_an_invalid_one(
    on_loop: Run, tmp_path: Path, authority: Authority, error: str
) -> None:
    async def scenario() -> None:
        async with scripted_server(tmp_path, tls=authority.issue("tls-reload", "127.0.0.1")) as server:
            previous = server.shell.tls
            issue_invalid(authority, tmp_path, error)
            message = await server.service.reload()
            assert message is not None
            assert error in message
            assert server.service.reload_fault == message
            assert server.shell.tls is previous
            authority.issue("tls-reload", "127.0.0.1")
            assert await server.service.reload() is None
            assert server.shell.tls is not previous

    on_loop(scenario())


def test_reload_may_replace_one_invalid_certificate_with_another(
    on_loop: Run, tmp_path: Path, authority: Authority
) -> None:
    async def scenario() -> None:
        files = authority.issue("tls-reload", "127.0.0.1", ends_in=ONE_DAY_AGO)
        async with scripted_server(tmp_path, tls=files) as server:
            previous = server.shell.tls
            authority.issue("tls-reload", "elsewhere.example")
            assert await server.service.reload() is None
            assert server.shell.tls is not previous
            assert "mismatch" in str(server.service.certificate_fault)

    on_loop(scenario())


def test_oversized_handshake_is_refused(contexts: TlsContexts) -> None:
    with pytest.raises(TlsExcessError):
        TlsStream(contexts.client).advance(bytes(HANDSHAKE_BYTES_MAX + 1))


def test_overhead_is_limited_per_second(contexts: TlsContexts) -> None:
    """Incomplete records stand in for key updates: neither yields plaintext."""
    now_s = [5.0]

    def at_the_limit() -> tuple[TlsStream, bytes]:
        now_s[0] = 5.0
        dialler, acceptor = connected_pair(contexts, lambda: now_s[0])
        acceptor.overhead_max = 3 * CHUNK_BYTES
        ciphertext = dialler.encrypt(bytes(16_000))
        for start in range(0, 3 * CHUNK_BYTES, CHUNK_BYTES):
            assert acceptor.decrypt(ciphertext[start : start + CHUNK_BYTES]) == b""
        return acceptor, ciphertext[3 * CHUNK_BYTES :]

    acceptor, rest = at_the_limit()
    now_s[0] = 5.5
    with pytest.raises(TlsExcessError):
        acceptor.decrypt(rest[:-500])

    acceptor, rest = at_the_limit()
    now_s[0] = 6.5
    assert acceptor.decrypt(rest[:-500]) == b""
    assert acceptor.decrypt(rest[-500:]) == bytes(16_000)


def test_plaintext_pays_for_the_overhead_of_its_earlier_pieces(contexts: TlsContexts) -> None:
    dialler, acceptor = connected_pair(contexts, lambda: 5.0)
    acceptor.overhead_max = CHUNK_BYTES
    for _ in range(10):
        ciphertext = dialler.encrypt(bytes(3_000))
        assert acceptor.decrypt(ciphertext[:-1]) + acceptor.decrypt(ciphertext[-1:]) == bytes(3_000)


def test_unauthenticated_client_may_send_one_full_record(contexts: TlsContexts) -> None:
    dialler = TlsStream(contexts.peer_outbound, dialled_host="node.example")
    acceptor = TlsStream(contexts.peer_inbound)
    acceptor.restrict(CHUNK_BYTES)
    done = dialler.advance(b"")
    while not (acceptor.advance(dialler.outgoing()) and done):
        done = dialler.advance(acceptor.outgoing())
    ciphertext = dialler.encrypt(bytes(16_384))
    received = bytearray()
    for start in range(0, len(ciphertext), 1_000):
        received += acceptor.decrypt(ciphertext[start : start + 1_000])
    assert received == bytes(16_384)


@given(sizes=st.lists(st.integers(0, 600), min_size=1, max_size=5), cut=st.integers(1, 700))
def test_partial_record_size_is_independent_of_chunking(sizes: list[int], cut: int) -> None:
    records = [b"\x17\x03\x03" + size.to_bytes(2) + bytes(size) for size in sizes]
    ends = {0, *itertools.accumulate(map(len, records))}
    stream, tail = b"".join(records), PartialRecord()
    for start in range(0, len(stream), cut):
        tail.follow(stream[start : start + cut])
        taken = min(start + cut, len(stream))
        assert len(tail) == taken - max(end for end in ends if end <= taken)


def test_one_byte_records_are_not_overhead(contexts: TlsContexts) -> None:
    dialler, acceptor = connected_pair(contexts, lambda: 5.0)
    acceptor.overhead_max = CHUNK_BYTES
    for _ in range(2_000):
        assert acceptor.decrypt(dialler.encrypt(b"\n")) == b"\n"
