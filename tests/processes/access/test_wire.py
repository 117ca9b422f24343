"""Every request opcode against every kind of token, over TCP to a real node."""

import itertools

import pytest

from tests.processes.access.running_node import LEASE, running_node
from tests.support.wire import SessionClosedError, fresh_owner
from ticketing.protocol import frames
from ticketing.protocol.fields import SHARED
from ticketing.protocol.inspection import parse_state
from ticketing.server.wire import RequestDecoder

KEYS = (b"billing/a", b"billing/", b"shop/a", b"billing", b"Billing/a", b"x/billing/a")
ALLOWED = {"full": KEYS, "named": KEYS, "quota": KEYS, "scoped": KEYS[:2], "two-prefixes": KEYS[:3]}
SPARE = b"billing/spare"


@pytest.fixture
async def connect(tmp_path):
    async with running_node(tmp_path) as (_, open_session):
        yield open_session


# For each opcode: how to send it, given the key's grant; the reply inside the scope; and the replies outside it,
# for a client that has sent `W` and for one that has not.
ACQUIRES = {
    "A": (lambda session, key, _: session.acquire(key, 5, LEASE, published=True), "A", "DT"),
    "Q": (lambda session, key, _: session.acquire(key, 5, LEASE), "G", "DB"),
    "Q try": (lambda session, key, _: session.acquire(key, 0, LEASE), "G", "DB"),
    "W": (lambda session, key, _: session.acquire_group([key], 5, LEASE), "G", "DD"),
    "W first of a set": (lambda session, key, _: session.acquire_group([key, SPARE], 5, LEASE), "G", "DD"),
    "W last of a set": (lambda session, key, _: session.acquire_group([SPARE, key], 5, LEASE), "G", "DD"),
    "W permit": (lambda session, key, _: session.acquire_group([key], 5, LEASE, limit=2), "P", "DD"),
    "W permit, other limits": (
        lambda session, key, _: session.acquire_group([key], 5, LEASE, 3, frames.Options(other_limits=True)),
        "P",
        "DD",
    ),
    "W reader": (lambda session, key, _: session.acquire_group([key], 5, LEASE, SHARED), "G", "DD"),
    "W nested": (
        lambda session, key, _: session.acquire_group([key], 5, LEASE, 0, frames.Options(holds=(1,))),
        "G",
        "DD",
    ),
    "W with a note": (
        lambda session, key, _: session.acquire_group([key], 5, LEASE, 0, frames.Options(note="shop/a b")),
        "G",
        "DD",
    ),
}
READS = {
    "I": (lambda session, key, _: session.inspect(key), "S", "DD"),
    "I one holder": (lambda session, key, grant: session.inspect(key, token=grant.token), "S", "DD"),
    "I watch": (lambda session, key, _: session.inspect(key, version=1), "S", "DD"),
}
ON_GRANTS = {
    "R": (lambda session, key, grant: session.release(grant.token, key), "R", "DN"),
    "X": (lambda session, key, grant: session.extend(grant.token, 250, key), "X", "DN"),
    "C": (lambda session, key, grant: session.cancel(grant.owner, key), "R", "DN"),
}
REQUESTS = ACQUIRES | READS | ON_GRANTS
WITHOUT_KEY = {
    "H": frames.encode_hello(b"shop/a"),
    "F": frames.encode_reads_queue_full(),
    "Z": frames.encode_reads_explanations(),
    "O": frames.encode_members(),
    "\n": frames.KEEPALIVE,
}
HOLDERS = [ACQUIRES[name][0] for name in ("Q", "W last of a set", "W permit", "W reader")]


def test_every_request_opcode_has_an_entry():
    known = set()
    for opcode in range(256):
        decoder = RequestDecoder()
        decoder.feed(bytes([opcode]))
        if decoder.problem is None:
            known.add(chr(opcode))
    assert known == {name[0] for name in REQUESTS | WITHOUT_KEY}


@pytest.mark.costly
@pytest.mark.parametrize("token", ALLOWED)
async def test_every_request_works_inside_the_scope(connect, token):
    session = await connect(token)
    session.send(b"".join(WITHOUT_KEY.values()))
    for key, (acquire, granted, _), (send, done, _) in itertools.product(
        ALLOWED[token], ACQUIRES.values(), (READS | ON_GRANTS).values()
    ):
        grant = await acquire(session, key, None)
        assert grant.what == granted
        assert (await send(session, key, grant)).what == done
        assert (await session.release(grant.token, key)).what == ("R" if done in "XS" else "N")
    assert session.unasked == []


@pytest.mark.parametrize("current", [True, False])
@pytest.mark.parametrize("token", ["scoped", "two-prefixes"])
async def test_outside_the_scope_held_and_free_keys_get_the_same_refusal(tmp_path, token, current):
    async with running_node(tmp_path) as (service, connect):
        full, raft, sent = await connect("full"), service.node.local.member.raft, 0
        for name, (send, _, refusals) in REQUESTS.items():
            session = await connect(token, current=current)
            for key, hold in itertools.product(KEYS[len(ALLOWED[token]) :], HOLDERS):
                grant = await hold(full, key, None)
                for released in "RN":  # The key is held the first time and free the second.
                    committed = raft.commit_index
                    assert (await send(session, key, grant)).what == refusals[not current], (name, key)
                    assert raft.commit_index == committed
                    assert (await full.release(grant.token, key)).what == released
                    sent += 1
            assert session.unasked == []
        assert service.node.clients.access.denied == {token: sent}


@pytest.mark.parametrize("token", ["admin", "unknown", ""])
async def test_other_tokens_get_no_session(connect, token):
    with pytest.raises(SessionClosedError, match="Eauth_failed"):
        await connect(token)


@pytest.mark.parametrize("keys", [[SPARE, b"shop/a"], [b"shop/a", SPARE]])
async def test_a_key_inside_the_scope_gives_no_power_over_a_wider_set(connect, keys):
    full, scoped = await connect("full"), await connect("scoped")
    grant = await full.acquire_group(keys, 5, LEASE)
    for send, _, _ in ON_GRANTS.values():
        assert (await send(scoped, SPARE, grant)).what == "N"
    assert (await full.release(grant.token, SPARE)).what == "R"


async def test_a_cancel_does_not_reach_its_owner_on_a_key_outside_the_scope(connect):
    full, scoped, owner = await connect("full"), await connect("scoped"), fresh_owner()
    grant = await full.acquire(b"shop/a", 5, LEASE)
    waiting = full.acquire(b"shop/a", 60, LEASE, owner=owner)
    await full.extend(grant.token, LEASE, b"shop/a")  # The node has now read the acquire.
    assert (await scoped.cancel(owner, SPARE)).what == "N"
    await full.release(grant.token, b"shop/a")
    assert (await waiting).what == "G"


async def test_each_reader_counts_against_the_quota(connect):
    session = await connect("one")
    first = await session.acquire_group([b"a"], 5, LEASE, SHARED)
    assert (await session.acquire_group([b"a"], 5, LEASE, SHARED)).what == "B"
    await session.release(first.token, b"a")
    assert (await session.acquire_group([b"a"], 5, LEASE, SHARED)).what == "G"


async def test_a_key_among_the_options_is_not_locked(connect):
    full, scoped = await connect("full"), await connect("scoped")
    owner = fresh_owner()
    frame = frames.encode_w(5, LEASE, owner, [SPARE + b"\r", b"shop/a"], 0, 1, 1)
    assert (await scoped._request(True, owner, SPARE, frame)).what == "U"
    assert (await full.acquire(b"shop/a", 0, LEASE)).what == "G"


async def test_inspection_names_no_key_outside_the_scope(connect):
    full, scoped = await connect("full"), await connect("scoped")
    await full.acquire_group([SPARE, b"shop/held"], 5, LEASE)
    full.acquire_group([b"billing/free", b"shop/held"], 60, LEASE)

    async def view(session):
        held, reserved = [parse_state((await session.inspect(key)).key) for key in (SPARE, b"billing/free")]
        return held.holders[0].keys, reserved.waiting, reserved.blocked_by

    assert await view(full) == ((SPARE, b"shop/held"), 1, b"shop/held")
    assert await view(scoped) == ((), 1, b"")


async def test_a_client_name_cannot_pose_as_a_note(connect):
    session = await connect("named")
    session.send(b"Hjob\rnote\n")
    await session.acquire(b"a", 5, LEASE)
    (holder,) = parse_state((await session.inspect(b"a")).key).holders
    assert (holder.name, holder.note) == ("job?note", "")
