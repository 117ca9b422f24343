"""TLS over memory buffers, and what certificates are good for."""

from __future__ import annotations

import datetime
import itertools
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.config.test_certificate_check import HOST, write_tls_files
from tests.server.certificates import Authority, make_authority
from tests.server.scripted import open_door
from ticketing.certificates import names_match_host
from ticketing.server.net.tls import (
    CHUNK_BYTES,
    HANDSHAKE_BYTES_MAX,
    PartialRecord,
    TlsContexts,
    TlsExcessError,
    TlsFilesError,
    TlsStream,
    describe_not_tls,
    first_record_complete,
)
from ticketing.server.settings import TlsFiles

Run = Callable[[Any], Any]


@pytest.fixture(scope="module")
def contexts(authority: Authority) -> TlsContexts:
    return TlsContexts(authority.issue("tls", "127.0.0.1", "node.example"))


def joined(contexts: TlsContexts) -> tuple[TlsStream, TlsStream]:
    dialler = TlsStream(contexts.peer_outbound, dialled_host="node.example")
    acceptor = TlsStream(contexts.peer_inbound)
    done = dialler.advance(b"")
    while not (acceptor.advance(dialler.outgoing()) and done):
        done = dialler.advance(acceptor.outgoing())
    return dialler, acceptor


@settings(max_examples=40, deadline=None)
@given(messages=st.lists(st.binary(min_size=1, max_size=40_000), max_size=4), cut=st.integers(1, 20_000))
def test_bytes_arrive_the_same_however_the_ciphertext_is_cut(
    contexts: TlsContexts, messages: list[bytes], cut: int
) -> None:
    dialler, acceptor = joined(contexts)
    sealed = b"".join(dialler.encrypt(message) for message in messages) + dialler.close_notify()
    received = bytearray()
    ended = False
    for start in range(0, len(sealed), cut):
        assert not ended
        chunks, ended = acceptor.decrypt(sealed[start : start + cut], 0.0)
        received += b"".join(chunks)
    assert received == b"".join(messages)
    assert ended


def test_a_changed_byte_is_an_error(contexts: TlsContexts) -> None:
    dialler, acceptor = joined(contexts)
    sealed = bytearray(dialler.encrypt(b"hello"))
    sealed[-1] ^= 1
    with pytest.raises(ssl.SSLError):
        acceptor.decrypt(bytes(sealed), 0.0)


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


def test_the_acceptor_learns_whom_the_certificate_names(contexts: TlsContexts) -> None:
    _, acceptor = joined(contexts)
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
def test_a_certificate_is_for_the_hosts_that_it_names(host: str, fits: bool) -> None:
    assert names_match_host(("127.0.0.1", "node.example", "::1"), host) is fits


def test_nothing_is_certified_by_a_certificate_without_names() -> None:
    assert not names_match_host((), "127.0.0.1")


@pytest.mark.parametrize("missing", ["ca", "certificate", "key"])
def test_a_file_that_is_missing_or_no_pem_is_named(
    tmp_path: Path, authority: Authority, missing: str
) -> None:
    files = authority.issue("tls-faults", "127.0.0.1")
    paths = {"ca": files.ca, "certificate": files.certificate, "key": files.key}
    paths[missing] = tmp_path / "none.pem"
    with pytest.raises(TlsFilesError, match=r"none\.pem"):
        TlsContexts(TlsFiles(**paths))
    paths[missing].write_text("nonsense")
    with pytest.raises(TlsFilesError, match=r"none\.pem"):
        TlsContexts(TlsFiles(**paths))


def test_a_key_of_another_certificate_is_told(authority: Authority) -> None:
    one, other = authority.issue("tls-one", "127.0.0.1"), authority.issue("tls-other", "127.0.0.1")
    with pytest.raises(TlsFilesError, match="mismatch"):
        TlsContexts(TlsFiles(ca=one.ca, certificate=one.certificate, key=other.key))


def test_a_first_record_is_complete_when_its_length_is_there() -> None:
    record = b"\x16\x03\x01\x00\x03abc"
    assert [first_record_complete(record[:n]) for n in range(9)] == [False] * 8 + [True]
    assert first_record_complete(b"G"), "what is no TLS need not be waited for"


@pytest.mark.parametrize(
    ("start", "told"),
    [
        (b"\x16\x03", None),
        (b"", None),
        (b"GET /", "looks like HTTP without TLS"),
        (b"SSH-2.0", "looks like SSH"),
        (b"\0\0\0\x20\x01TKTPEER\x01", "looks like a peer without TLS"),
        (b"\0\0", "does not look like TLS"),
    ],
)
def test_what_is_not_tls_is_described(start: bytes, told: str | None) -> None:
    assert describe_not_tls(start) == told


@pytest.mark.parametrize(
    ("case", "accepted"), [("wildcard", False), ("no key usage", False), ("intermediate", True)]
)
async def test_reload_applies_the_shared_certificate_check(tmp_path, case, accepted):
    ca, certificate, key = write_tls_files(tmp_path, "plain")
    async with open_door(tmp_path, host=HOST, tls=TlsFiles(ca=ca, certificate=certificate, key=key)) as door:
        before = door.service.loaded()
        write_tls_files(tmp_path, case)
        assert (await door.service.reload() is None) is accepted
        assert (door.service.loaded() != before) is accepted


@pytest.mark.parametrize(("days", "told"), [(30, None), (3, "hours_left="), (-1, "expired")])
def test_a_certificate_near_its_end_alarms_and_does_not_stop_the_node(
    on_loop: Run, tmp_path: Path, authority: Authority, days: int, told: str | None
) -> None:
    async def scene() -> None:
        files = authority.issue("tls-alarm", "127.0.0.1", ends_in=datetime.timedelta(days=days))
        async with open_door(tmp_path, tls=files) as door:
            await door.service.reload()  # which ends with the check
            assert ("certificate" in door.logged()) is (told is not None)
            assert told is None or told in door.logged()
            assert (door.service.certificate_fault is None) is (days > 0)

    on_loop(scene())


ONE_DAY_AGO = datetime.timedelta(days=-1)


def issue_unfit(authority: Authority, folder: Path, fault: str) -> None:
    """Writes one over `tls-reload` that no peer and no client accepts."""
    match fault:
        case "expired":
            authority.issue("tls-reload", "127.0.0.1", ends_in=ONE_DAY_AGO)
        case "mismatch":
            authority.issue("tls-reload", "elsewhere.example")
        case _:
            stranger = make_authority(folder / "other-ca").issue("tls-reload", "127.0.0.1")
            for name in ("tls-reload.pem", "tls-reload-key.pem"):
                (authority.folder / name).write_bytes((stranger.certificate.parent / name).read_bytes())


@pytest.mark.parametrize("fault", ["expired", "mismatch", "issuer"])
def test_a_certificate_that_passes_stays_when_its_successor_would_not(
    on_loop: Run, tmp_path: Path, authority: Authority, fault: str
) -> None:
    async def scene() -> None:
        async with open_door(tmp_path, tls=authority.issue("tls-reload", "127.0.0.1")) as door:
            former = door.shell.tls
            issue_unfit(authority, tmp_path, fault)
            told = await door.service.reload()
            assert told is not None
            assert fault in told
            assert door.service.reload_fault == told
            assert door.shell.tls is former
            authority.issue("tls-reload", "127.0.0.1")
            assert await door.service.reload() is None
            assert door.shell.tls is not former

    on_loop(scene())


def test_where_neither_certificate_passes_the_new_one_is_taken(
    on_loop: Run, tmp_path: Path, authority: Authority
) -> None:
    async def scene() -> None:
        files = authority.issue("tls-reload", "127.0.0.1", ends_in=ONE_DAY_AGO)
        async with open_door(tmp_path, tls=files) as door:
            former = door.shell.tls
            authority.issue("tls-reload", "elsewhere.example")
            assert await door.service.reload() is None
            assert door.shell.tls is not former
            assert "mismatch" in str(door.service.certificate_fault)

    on_loop(scene())


def test_a_handshake_without_end_is_refused(contexts: TlsContexts) -> None:
    with pytest.raises(TlsExcessError):
        TlsStream(contexts.client).advance(bytes(HANDSHAKE_BYTES_MAX + 1))


def test_ciphertext_that_says_nothing_is_bounded_a_second(contexts: TlsContexts) -> None:
    """Half a record of the largest size is nothing yet; what stands in for key updates here are records never whole."""
    dialler, acceptor = joined(contexts)
    acceptor.overhead_max = 3 * CHUNK_BYTES
    sealed = dialler.encrypt(bytes(16_000))
    for start in range(0, 3 * CHUNK_BYTES, CHUNK_BYTES):
        assert acceptor.decrypt(sealed[start : start + CHUNK_BYTES], 5.0) == ([], False)
    with pytest.raises(TlsExcessError):
        acceptor.decrypt(sealed[3 * CHUNK_BYTES : 4 * CHUNK_BYTES - 500], 5.5)

    dialler, acceptor = joined(contexts)
    acceptor.overhead_max = 3 * CHUNK_BYTES
    sealed = dialler.encrypt(bytes(16_000))
    for start in range(0, 3 * CHUNK_BYTES, CHUNK_BYTES):
        acceptor.decrypt(sealed[start : start + CHUNK_BYTES], 5.0)
    chunks, _ended = acceptor.decrypt(sealed[3 * CHUNK_BYTES :], 6.5)
    assert b"".join(chunks) == bytes(16_000)


def test_of_a_stranger_one_record_may_be_under_way_whatever_its_size(contexts: TlsContexts) -> None:
    dialler = TlsStream(contexts.peer_outbound, dialled_host="node.example")
    acceptor = TlsStream(contexts.peer_inbound)
    acceptor.restrict(CHUNK_BYTES)
    done = dialler.advance(b"")
    while not (acceptor.advance(dialler.outgoing()) and done):
        done = dialler.advance(acceptor.outgoing())
    sealed = dialler.encrypt(bytes(16_384))
    received = bytearray()
    for start in range(0, len(sealed), 1_000):
        chunks, _ended = acceptor.decrypt(sealed[start : start + 1_000], 5.0)
        received += b"".join(chunks)
    assert received == bytes(16_384)


@given(sizes=st.lists(st.integers(0, 600), min_size=1, max_size=5), cut=st.integers(1, 700))
def test_what_has_come_of_a_record_is_known_however_the_ciphertext_is_cut(sizes: list[int], cut: int) -> None:
    records = [b"\x17\x03\x03" + size.to_bytes(2) + bytes(size) for size in sizes]
    ends = {0, *itertools.accumulate(map(len, records))}
    stream, tail = b"".join(records), PartialRecord()
    for start in range(0, len(stream), cut):
        tail.follow(stream[start : start + cut])
        taken = min(start + cut, len(stream))
        assert len(tail) == taken - max(end for end in ends if end <= taken)


def test_single_bytes_in_records_of_their_own_are_no_excess(contexts: TlsContexts) -> None:
    dialler, acceptor = joined(contexts)
    acceptor.overhead_max = CHUNK_BYTES
    for _ in range(2_000):
        assert acceptor.decrypt(dialler.encrypt(b"\n"), 5.0) == ([b"\n"], False)
