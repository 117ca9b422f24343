"""An `A` frame that could be the npm client's, which writes no owner, locks both keys that it may mean."""

import struct

import pytest

from tests.server.locks.manager.steps import release, take
from ticketing.protocol import frames
from ticketing.protocol.rights import Rights
from ticketing.server.wire import RequestDecoder


def npm(key, wait=0):
    return b"A" + struct.pack(">HH", wait, 30) + key + b"\n"


def send(harness, client, data):
    """Send what a node decodes from these bytes, and return the first byte and the text of each reply."""
    for request in RequestDecoder().feed(data):
        harness.lock_manager.acquire(client, request, harness.now)
    return answers(harness, client)


def answers(harness, client):
    harness.drain()
    found = [(chr(op), owner.to_bytes(8) + key) for op, _, owner, _, key in client.replies]
    client.replies.clear()
    return found


@pytest.mark.parametrize("held", ["concert/좌석-17", "좌석-17"])
def test_neither_reading_is_granted_while_the_other_is_held(harness, client, held):
    token, key = take(harness, client, 1, held.encode()), "concert/좌석-17".encode()
    assert send(harness, client, npm(key)) == [("T", key)]
    assert send(harness, client, npm(key, wait=9)) == []
    harness.release(client, token, held.encode())
    assert ("A", key) in answers(harness, client)
    assert key in harness.table.held
    assert key[8:] in harness.table.held


def test_a_short_key_is_not_granted_with_the_next_frame_as_its_owner(harness, client):
    take(harness, client, 1, b"seat")
    ((opcode, text),) = send(harness, client, npm(b"seat") + npm(b"hall/7"))
    assert (opcode, text.partition(b"\n")[0]) == ("T", b"seat")


def test_a_client_with_such_an_owner_frees_both_keys_with_its_release(harness, client):
    assert send(harness, client, frames.encode_acquire(0, 30, int.from_bytes(b"x7Qp!a9z"), b"k"))[0][0] == "A"
    assert release(harness, client, harness.table.next_token - 1, b"k") == []
    assert not harness.table.held


@pytest.mark.parametrize(
    "owner", [b"\x9f<\0\xd1\xe2\xa4{\x05", b"ab cdefg", b"ab\ncdefg", b"\nAcdefgh", b"k\nAdefgh"]
)
def test_a_frame_with_one_reading_locks_one_key(owner):
    assert frames.ownerless_key(int.from_bytes(owner), b"k") == b""


def test_an_owner_cannot_reach_outside_the_tokens_scope(harness, client):
    client.rights = Rights("shop", (b"shop/",))
    assert send(harness, client, npm(b"billing/shop/1"))[0][0] == "A"
    assert b"billing/shop/1" not in harness.table.held
