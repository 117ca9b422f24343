"""Misbehaving peers: without the peer secret, with replayed messages, and with the secret."""

import asyncio
import os
import random
import tomllib

from tests.processes.hostile.cases import THREE, THREE_TLS, Case, Target
from tests.processes.hostile.client_port import HTTP, TLS_HELLO, close
from tests.processes.hostile.connections import SOURCES, RawConnection, RawTlsConnection, dial_all, dribble
from tests.processes.hostile.tls_input import client_hello, hellos
from tests.support.cluster import wait_status
from ticketing.protocol.releases import FINISHED
from ticketing.server.node.peers.framing import HEADER, PeerKind, encode_frame
from ticketing.server.node.peers.handshake import (
    DIALLER,
    NONCE_BYTES,
    LinkFailure,
    LinkIdentity,
    LinkPeer,
    PeerHandshake,
)
from ticketing.server.node.peers.rollback_detection import Baseline, ReportedState
from ticketing.server.raft import messages

REJOINED_S = 60.0


class Impostor:
    """A `LinkHost` that claims any identity."""

    def __init__(self, facts: LinkIdentity, reported_state: ReportedState) -> None:
        self._facts = facts
        self._reported_state = reported_state

    def facts(self) -> LinkIdentity:
        return self._facts

    def reported_state(self) -> ReportedState:
        return self._reported_state

    def baseline(self) -> Baseline:
        return {}

    def check_peer(self, peer: LinkPeer, baseline: Baseline) -> str | None:
        return None


async def impostor(
    target: Target, *, node_id: int = 99, incarnation: int = 7, term: int = 0, domain: str = ""
) -> Impostor:
    """Return a peer that claims this identity, by default in the target's domain."""
    if not domain:
        domain = (await wait_status(target.node))["domain"].partition(".")[2]
    facts = LinkIdentity(
        "node-3",
        node_id,
        incarnation,
        domain,
        "",
        "",
        "0",
        cluster_version=FINISHED,
        supported_version=FINISHED,
    )
    return Impostor(facts, ReportedState(term, None, 1 << 40))


def secret_of(target: Target) -> bytes:
    secret: str = tomllib.loads(target.node.config.read_text())["secrets"]["peer_secrets"][0]
    return secret.encode()


async def run_handshake(
    connection: RawConnection | RawTlsConnection, host: Impostor, secret: bytes
) -> tuple[PeerHandshake, list[bytes]]:
    """Run a handshake, and return it with the messages sent."""
    handshake = PeerHandshake(DIALLER, host, [secret], os.urandom(NONCE_BYTES), purpose="peer")
    payload = [handshake.start()]
    await connection.send(payload[0])
    while handshake.outcome is None:
        data = await connection.read(5)
        if not data:
            break
        answer = handshake.feed(data)
        if answer:
            payload.append(answer)
            await connection.send(answer)
    return handshake, payload


async def link_of(target: Target, host: Impostor) -> RawConnection:
    """Open a link with the correct peer secret."""
    connection = await RawConnection.dial(target.node.peer, source=SOURCES[5])
    handshake, _sent = await run_handshake(connection, host, secret_of(target))
    assert isinstance(handshake.outcome, LinkPeer), handshake.outcome
    return connection


async def answers(target: Target) -> bool:
    """Return whether the peer port responds to a hello."""
    if target.tls is None:
        handshake = PeerHandshake(
            DIALLER, await impostor(target), [secret_of(target)], os.urandom(NONCE_BYTES), purpose="peer"
        )
        payload = handshake.start()
    else:
        payload = client_hello(target)
    with await RawConnection.dial(target.node.peer) as connection:
        await connection.send(payload)
        return bool(await connection.read())


async def silent(target: Target, _seconds: float) -> str:
    connections = await dial_all(target.node.peer, 60, SOURCES[:3])
    await asyncio.gather(*(connection.ended() for connection in connections))
    close(connections)
    return f"{len(connections)} connections, closed after 5 s"


async def stalled_tls(target: Target, _seconds: float) -> str:
    hello = client_hello(target)
    connections = await dial_all(target.node.peer, 30, SOURCES[4:6])
    for number, connection in enumerate(connections):
        await connection.send(hello if number % 2 else hello[:100])
    await asyncio.gather(*(connection.ended() for connection in connections))
    close(connections)
    return f"{len(connections)} handshakes, closed after 5 s"


async def half_open(target: Target, _seconds: float) -> str:
    """An authenticated peer goes silent, as after a power failure."""
    links = [await link_of(target, await impostor(target, incarnation=100 + number)) for number in range(3)]
    await asyncio.gather(*(link.ended() for link in links))
    close(links)
    return f"{len(links)} silent authenticated links, closed after 3 s"


async def garbage(target: Target, _seconds: float) -> str:
    rng = random.Random(3)
    noises = [
        HTTP,
        TLS_HELLO,
        b"\xff" * 500_000,
        HEADER.pack(1 << 31, 0),
        HEADER.pack(4_097, 0) + bytes(4_097),
        HEADER.pack(0, 0),
        encode_frame(PeerKind.RAFT, b"vote for me"),
        encode_frame(PeerKind.HANDSHAKE, b"TKTPEER\x01" + b"\x91" * 3_000),
        encode_frame(PeerKind.HANDSHAKE, b"TKTPEER\x01\xdd\xff\xff\xff\xff\x01"),
        *(rng.randbytes(300) for _ in range(10)),
        *(encode_frame(PeerKind.HANDSHAKE, b"TKTPEER\x01" + rng.randbytes(200)) for _ in range(10)),
    ]

    async def one(number: int, noise: bytes) -> None:
        with await RawConnection.dial(target.node.peer, source=SOURCES[number % 4]) as connection:
            await connection.send(noise)
            await connection.ended()

    await asyncio.gather(*(one(number, noise) for number, noise in enumerate(noises)))
    return f"{len(noises)} malformed handshakes"


async def forged(target: Target, _seconds: float) -> str:
    """Claim each member's identity and a high term without the peer secret."""
    before = await wait_status(target.node)
    members = before["raft"]["members"]
    tried = 0
    for member in [*members, members[0]]:
        other = "f" * 32 if tried == len(members) else ""
        node_id = int(member["node_id"])
        host = await impostor(target, node_id=node_id, incarnation=tried + 3, term=1 << 40, domain=other)
        with await RawConnection.dial(target.node.peer) as connection:
            handshake, _sent = await run_handshake(connection, host, b"guessed")
            if other:
                assert handshake.outcome is None, "a node must ignore another domain"
            else:
                assert isinstance(handshake.outcome, LinkFailure), handshake.outcome
                assert handshake.outcome.reason == "wrong_secret"
            # The acceptor now expects a proof. Send an invalid one.
            await connection.send(encode_frame(PeerKind.HANDSHAKE, b"TKTPEER\x01" + bytes(60)))
            await connection.ended()
        tried += 1
    after = await wait_status(target.node)
    assert after["raft"]["term"] == before["raft"]["term"]
    assert after["leader"] == before["leader"]
    return f"{tried} members forged, one of another domain"


async def replayed(target: Target, _seconds: float) -> str:
    """Replay a valid handshake, then reflect the acceptor's own message."""
    host = await impostor(target)
    with await RawConnection.dial(target.node.peer) as connection:
        _handshake, payload = await run_handshake(connection, host, secret_of(target))
    assert len(payload) == 2
    with await RawConnection.dial(target.node.peer) as connection:
        await connection.send(payload[0])
        welcome = await connection.read()
        await connection.send(payload[1])
        assert await connection.ended() == b""
    with await RawConnection.dial(target.node.peer) as connection:
        await connection.send(payload[0])
        await connection.read()
        await connection.send(welcome)
        assert await connection.ended() == b""
    return "a handshake replayed, a welcome reflected"


async def invalid_messages(target: Target, _seconds: float) -> str:
    """An impossible or unreadable message from an authenticated peer closes only its link."""
    before = await wait_status(target.node)
    tag, term = bytes.fromhex(before["domain"].partition(".")[2]), int(before["raft"]["term"])
    last = (1 << 64) - 1
    raft: list[messages.Message] = [
        messages.StaleTerm(last),
        messages.TimeoutNow(last),
        messages.VoteRequest(last, last, last, transfer=True),
        messages.AppendReply(term, 1, 1 << 50, 1 << 50),
        messages.AppendReply(term, last, 1, 1),
        messages.AppendRefusal(term, last, last, last, last, last),
        messages.AppendEntries(last, 1, 0, 0, last, []),
    ]
    frames = [
        *(encode_frame(PeerKind.RAFT, tag + messages.encode(message)) for message in raft),
        *(
            encode_frame(kind, b"\xc1" * 100)
            for kind in PeerKind
            if kind not in (PeerKind.HANDSHAKE, PeerKind.RAFT)
        ),
        encode_frame(PeerKind.RAFT, tag + b"\x99\x05\x01\x01\x00\x00\x00\x90" + b"\x91" * 3_000_000),
        encode_frame(
            PeerKind.RAFT, tag + b"\x97\x05\x01\x01\x00\x00\x00\xdd\xff\xff\xff\xff" + bytes(3_000_000)
        ),
        HEADER.pack(5 << 20, PeerKind.RAFT),
        encode_frame(PeerKind.MEMBERSHIP, b"\x99\x01\xa6node-3\x07\xa8nonsense\xa8nonsense\xa0\xa0\xa0\xa0"),
    ]
    for number, frame in enumerate(frames):
        link = await link_of(target, await impostor(target, incarnation=1_000 + number))
        await link.send(frame)
        await link.ended()
        link.close()
    after = await wait_status(target.node)
    assert after["leader"] == before["leader"]
    assert after["raft"]["term"] == before["raft"]["term"]
    return f"{len(frames)} impossible or unreadable frames"


async def full_pool(target: Target, _seconds: float) -> str:
    """A restarted member must rejoin while unauthenticated connections fill the peer port's pool."""
    connections = await dial_all(target.node.peer, 150, SOURCES[:5])
    tasks = [asyncio.create_task(dribble(connection, b"\x00" * 40, 0.3)) for connection in connections]
    leader = await target.cluster.leader()
    other = target.cluster.others(target.node, leader)[0]
    other.kill()
    other.start()
    await target.cluster.wait_healthy(REJOINED_S)
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    close(connections)
    return f"{len(connections)} connections; a member that was killed and started again came in"


async def handshake_flood(target: Target, seconds: float) -> str:
    """Start TLS handshakes without a client certificate."""
    return await hellos(target, target.node.peer, 32, seconds)


CASES = (
    Case("peer: silent", silent, (THREE, THREE_TLS), log="link did not authenticate in time", waits=True),
    Case(
        "peer: TLS that stalls",
        stalled_tls,
        (THREE_TLS,),
        log="link did not authenticate in time",
        waits=True,
    ),
    Case("peer: half-open", half_open, (THREE,), waits=True),
    Case(
        "peer: garbage",
        garbage,
        (THREE, THREE_TLS),
        log="peer link refused",
        log_tls="TLS with a peer failed",
    ),
    Case("peer: forged", forged, (THREE,), log="peer link refused"),
    Case("peer: replayed and reflected", replayed, (THREE,), log="peer link refused"),
    Case("peer: invalid messages", invalid_messages, (THREE,), log="a peer says what cannot be true"),
    Case("peer: full pool", full_pool, (THREE,), log="link turned away"),
    Case("peer: a flood of handshakes", handshake_flood, (THREE_TLS,)),
)
