"""Client sessions on a complete node: handshake, dispatch, redirects and keep-alives."""

import pytest

from tests.server.node.fake_shell import LATENCY_NS, OWNER, Client, VirtualCluster, formed
from tests.support.frames import encode_granted_waited
from ticketing.common.native import is_compiled
from ticketing.common.units import MS, SECOND
from ticketing.protocol import frames
from ticketing.server.node.clients.requests import State
from ticketing.server.node.settings import NodeLimits

needs_sources = pytest.mark.skipif(is_compiled(), reason="replaces a method to count its calls")


def reason(client: Client) -> bytes:
    (reply,) = client.replies_with(frames.ERROR)
    return reply[4]


def disconnect(cluster: VirtualCluster, client: Client, *, by_timeout: bool = False) -> None:
    client.close(by_timeout=by_timeout)
    cluster.world.run(20 * MS)


# --- handshake


def test_the_first_line_names_the_leader_and_the_banner_the_node() -> None:
    cluster = formed()
    for machine in cluster.machines:
        client = cluster.connect(machine)
        assert client.handshake.leader == cluster.leader.spec.client
        banner = client.handshake.banner
        assert banner is not None
        assert banner.node_address == machine.spec.client
        assert machine.up.state is not None
        assert banner.domain == machine.up.state.domain.label


def test_non_member_accepts_sessions_but_refuses_requests() -> None:
    cluster = VirtualCluster(permit="")
    cluster.start()
    client = cluster.connect(cluster.machines[0])
    assert client.handshake.leader is None
    cluster.world.run(5 * SECOND)
    assert not client.closed  # Only a request triggers the error.
    client.send(frames.encode_hello(b"me") + frames.encode_q(1, 1, OWNER + 1, b"k"))
    cluster.world.run(50 * MS)
    assert reason(client) == b"not_active"


def test_client_name_may_be_invalid_utf8() -> None:
    cluster = formed()
    client = cluster.connect(cluster.leader)
    client.send(b"H\xff\xfe\n" + frames.encode_q(0, 9, OWNER + 1, b"k"))
    cluster.world.run(50 * MS)
    assert client.opcodes() == "G"
    assert client.session is not None
    assert client.session.name == "\ufffd\ufffd"


def test_wrong_token_is_refused_after_a_second_and_further_input_is_ignored() -> None:
    cluster = formed(client_tokens=("right",))
    client = cluster.leader.connect()
    cluster.world.run(20 * MS)
    client.send(frames.encode_q(1, 1, OWNER + 1, b"k"))
    cluster.world.run(500 * MS)
    assert client.handshake.outcome != "auth_failed"
    cluster.world.run(SECOND)
    assert client.handshake.outcome == "auth_failed"
    assert cluster.leader.up.clients.counters["auth_failed"] == 1
    assert cluster.leader.up.clients.unauthenticated_count == 0


def test_authentication_timeout_is_reported() -> None:
    cluster = formed(client_tokens=("right",))
    leader = cluster.leader
    client = leader.connect()
    client.send = lambda data: None  # type: ignore[method-assign]
    cluster.world.run(50 * MS)
    session = client.session
    assert session is not None
    leader.call(lambda: leader.up.session_overdue(session))
    cluster.world.run(50 * MS)
    assert client.handshake.outcome == "auth_timeout"


def test_session_limit_applies_until_a_session_closes() -> None:
    cluster = formed(limits=NodeLimits(sessions=2))
    first, _second = cluster.connect(cluster.leader), cluster.connect(cluster.leader)
    third = cluster.leader.connect()
    cluster.world.run(50 * MS)
    assert third.handshake.outcome == "too_many_sessions"
    disconnect(cluster, first)
    assert cluster.connect(cluster.leader).ready
    assert cluster.leader.up.clients.ready_count == 2


def test_requests_may_share_a_segment_with_authentication() -> None:
    cluster = formed()
    client = cluster.leader.connect()
    send = client.send
    client.send = lambda data: send(data + frames.encode_q(0, 5, OWNER + 1, b"k"))  # type: ignore[method-assign]
    cluster.world.run(50 * MS)
    assert client.opcodes() == "G"


# --- requests


def test_each_request_gets_its_own_response() -> None:
    cluster = formed()
    client = cluster.connect(cluster.leader)
    token = cluster.request(client, frames.encode_acquire(0, 5, OWNER + 1, b"k"), b"A")[1]
    client.send(
        frames.encode_extend(token, 9, b"k")
        + frames.encode_q(0, 5, OWNER + 2, b"k")
        + frames.encode_acquire(300, 5, OWNER + 3, b"k")
        + frames.encode_release(token + 1, b"k")
        + frames.encode_release(token, b"k")
    )
    cluster.world.run(50 * MS)
    assert sorted(client.opcodes()[1:]) == sorted("XTBNR")
    assert cluster.request(client, frames.encode_cancel(OWNER + 9, b"k"), b"RN")[0] == frames.NOT_HELD


def test_bad_frame_closes_the_session_after_earlier_responses() -> None:
    cluster = formed()
    client = cluster.connect(cluster.leader)
    client.send(frames.encode_q(9, 0, OWNER + 1, b"k") + b"?")
    cluster.world.run(50 * MS)
    assert client.opcodes() == "BE"
    assert reason(client) == b"bad_frame"
    assert client.closed


def test_undelivered_grant_is_released() -> None:
    cluster = formed()
    client, other = cluster.connect(cluster.leader), cluster.connect(cluster.leader)
    client.send(frames.encode_q(0, 200, OWNER + 1, b"k"))
    cluster.world.run(LATENCY_NS)
    client.close()  # The grant is still being replicated.
    cluster.world.run(20 * MS)
    assert cluster.request(other, frames.encode_q(0, 5, OWNER + 2, b"k"), b"GT")[0] == frames.GRANTED_WAITED


def test_delivered_grant_outlives_its_session() -> None:
    cluster = formed()
    client, other = cluster.connect(cluster.leader), cluster.connect(cluster.leader)
    cluster.request(client, frames.encode_q(0, 200, OWNER + 1, b"k"), b"G")
    disconnect(cluster, client)
    assert cluster.request(other, frames.encode_q(0, 5, OWNER + 2, b"k"), b"GT")[0] == frames.TIMEOUT


def test_closed_session_leaves_the_queue() -> None:
    cluster = formed()
    holder, gone, next_one = (cluster.connect(cluster.leader) for _ in range(3))
    token = cluster.request(holder, frames.encode_q(0, 200, OWNER + 1, b"k"), b"G")[1]
    gone.send(frames.encode_q(99, 5, OWNER + 2, b"k"))
    cluster.world.run(5 * MS)
    next_one.send(frames.encode_q(99, 5, OWNER + 3, b"k"))
    cluster.world.run(5 * MS)
    gone.close()
    holder.send(frames.encode_release(token, b"k"))
    cluster.world.run(20 * MS)
    assert next_one.opcodes() == "G"


# --- not leading


def test_follower_rejects_acquires_and_names_the_leader() -> None:
    cluster = formed()
    client = cluster.connect(cluster.followers[0])
    client.send(frames.encode_q(9, 9, OWNER + 1, b"k") + frames.encode_acquire(9, 9, OWNER + 2, b"k"))
    cluster.world.run(50 * MS)
    assert client.opcodes() == "VLBL"
    assert client.replies_with(frames.LEADER)[0][4].decode() == cluster.leader.spec.client
    assert not client.closed


def test_follower_announces_w_and_rejects_it_with_the_first_key() -> None:
    cluster = formed()
    client = cluster.connect(cluster.followers[0])
    assert client.handshake.banner.scheduling
    reply = cluster.request(client, frames.encode_w(9, 9, OWNER + 1, [b"b", b"a"], 0, 10, 10), b"V")
    assert (reply[2], reply[4], client.closed) == (OWNER + 1, b"b", False)


@pytest.mark.parametrize(
    ("keys", "limit", "weight"), [([b"a"], 0, 1), ([b"a", b"b"], 0, 1), ([b"a"], 2, 1), ([b"a"], 2, 2)]
)
def test_pending_grants_of_every_kind_are_checked_and_can_be_withdrawn(keys, limit, weight) -> None:
    cluster = formed()
    cluster.world.run(SECOND)
    client, node = cluster.connect(cluster.leader), cluster.leader.up
    request = frames.encode_w(9, 9, OWNER + 1, keys, limit, 0, 0, frames.Options(weight=weight))
    opcode, token, *_ = cluster.request(client, request, b"GPY")

    def queue_grant(token):
        grants = {
            frames.GRANTED_WAITED: encode_granted_waited(token, OWNER + 1, 0, b"a"),
            frames.PERMIT: frames.encode_permit(token, OWNER + 1, 0, 0, b"a"),
            frames.PERMITS: frames.encode_permits(token, OWNER + 1, 0b11, 0, b"a"),
        }
        node.clients.output.append(client.session, grants[opcode])

    queue_grant(token)
    queue_grant(token - 1)
    node.clients.output.verify_grants_against = node.state.table.held
    node.clients.output.replace_stale_grants(client.session)
    assert [frame[0] for frame in client.session.out.split()] == [opcode, frames.TIMEOUT]
    assert node.clients.output.take_grants() == [client.session]
    assert [frame[0] for frame in client.session.out.split()] == [frames.TIMEOUT]


def test_clock_sample_gets_no_response_and_corrects_the_age_of_a_delayed_request() -> None:
    cluster = formed()
    for machine in cluster.machines:
        client = cluster.connect(machine)
        client.send(frames.encode_w(0, 0, 0, [b"-"], 0, 5_000_000, 5_000_000))
        cluster.world.run(SECOND)
        assert (client.replies, client.closed) == ([], False)
        # This request was 1 s old when it was written, and then spent 1 s in buffers.
        age_ns = client.session.age_ns(4_000_000, 5_000_000, machine.elapsed_ns())
        assert age_ns == pytest.approx(2 * SECOND, abs=10 * MS)


def test_follower_redirects_release_extend_and_cancel() -> None:
    cluster = formed()
    for request in (
        frames.encode_release(7, b"k"),
        frames.encode_extend(7, 9, b"k"),
        frames.encode_cancel(OWNER + 1, b"k"),
    ):
        client = cluster.connect(cluster.followers[0])
        client.send(request + frames.encode_q(9, 9, OWNER + 2, b"k"))
        cluster.world.run(50 * MS)
        assert client.opcodes() == "M"
        assert client.replies_with(frames.MOVED)[0][4].decode() == cluster.leader.spec.client
        assert client.closed


def test_new_leader_is_announced_once_it_serves() -> None:
    cluster = formed()
    clients = [cluster.connect(machine) for machine in cluster.machines]
    before = cluster.leader
    assert before.up.transfer(None) is None
    before.end_iteration()
    cluster.world.until(lambda: before.up.lead is None)
    cluster.settle()
    cluster.world.run(20 * MS)
    address = cluster.leader.spec.client
    assert address != before.spec.client
    for client in clients:
        assert [reply[4].decode() for reply in client.replies_with(frames.LEADER)] == [address]


def test_deposed_leader_closes_only_sessions_with_proposals_in_flight() -> None:
    cluster = formed()
    leader = cluster.leader
    waiting, queued, releasing, idle = (cluster.connect(leader) for _ in range(4))
    token = cluster.request(releasing, frames.encode_q(0, 200, OWNER + 1, b"k"), b"G")[1]
    waiting.send(frames.encode_q(99, 5, OWNER + 2, b"k"))
    cluster.world.run(5 * MS)
    queued.send(frames.encode_q(99, 5, OWNER + 3, b"k") + frames.encode_acquire(99, 5, OWNER + 4, b"k"))
    cluster.world.run(5 * MS)
    for machine in cluster.machines:
        machine.drops = lambda _place, kind, _payload: kind == 1
    releasing.send(frames.encode_release(token, b"k"))
    cluster.world.run(10 * MS)
    cluster.world.until(lambda: leader.up.lead is None)
    cluster.world.run(20 * MS)
    assert waiting.opcodes() == "E"  # Its hand-over was already proposed.
    assert queued.opcodes() == "VB"
    assert not queued.closed
    assert releasing.opcodes() == "GE"
    assert reason(releasing) == b"no_leader"
    assert idle.opcodes() == ""
    assert not idle.closed


def test_new_leader_defers_requests_until_its_first_entry_is_applied() -> None:
    cluster = formed()
    leader = cluster.leader
    target = cluster.followers[0]
    client = cluster.connect(target)
    assert leader.up.transfer(target.spec.name) is None
    leader.end_iteration()
    cluster.world.until(lambda: target.up.lead is not None)
    target.drops = lambda _place, kind, _payload: kind == 1
    client.send(frames.encode_q(9, 9, OWNER + 1, b"k"))
    cluster.world.run(100 * MS)
    assert client.opcodes() == ""
    target.drops = lambda _place, _kind, _payload: False
    cluster.world.run(200 * MS)
    assert client.opcodes() in ("GL", "LG")


@pytest.mark.parametrize("ending", ["release", "cancel"])
def test_deferred_release_outlives_its_session(ending: str) -> None:
    """A client may release and close at once. Closing cancels only its waiting requests."""
    cluster = formed()
    leader = cluster.leader
    target = cluster.followers[0]
    client = cluster.connect(target)
    token = cluster.request(cluster.connect(leader), frames.encode_q(9, 200, OWNER + 1, b"k"), b"G")[1]
    assert leader.up.transfer(target.spec.name) is None
    leader.end_iteration()
    cluster.world.until(lambda: target.up.lead is not None)
    target.drops = lambda _place, kind, _payload: kind == 1
    said = (
        frames.encode_release(token, b"k") if ending == "release" else frames.encode_cancel(OWNER + 1, b"k")
    )
    client.send(frames.encode_q(9, 200, OWNER + 2, b"other") + said)
    cluster.world.run(20 * MS)
    assert target.up.clients.requests.state is State.DEFERRING
    disconnect(cluster, client)
    target.drops = lambda _place, _kind, _payload: False
    cluster.world.run(200 * MS)
    assert target is cluster.leader
    assert target.up.state is not None
    assert list(target.up.state.table.held) == []


def deliver_after_close(cluster: VirtualCluster, client: Client, *pieces: bytes) -> None:
    """Break the connection, then deliver input that was read earlier, one piece per iteration."""
    session, machine = client.session, client.machine
    assert session is not None
    client.close()
    for piece in pieces:
        machine.call(lambda piece=piece: machine.up.session_rest(session, piece))  # type: ignore[misc]
        cluster.world.run(MS)


@pytest.mark.parametrize("ending", ["release", "cancel"])
def test_leftover_input_applies_only_releases_and_cancels(ending: str) -> None:
    cluster = formed()
    client, watcher = cluster.connect(cluster.leader), cluster.connect(cluster.leader)
    token = cluster.request(client, frames.encode_q(9, 200, OWNER + 1, b"k"), b"G")[1]
    kept = cluster.request(client, frames.encode_q(9, 200, OWNER + 2, b"kept"), b"G")[1]
    written = len(client.replies)
    free = (
        frames.encode_release(token, b"k") if ending == "release" else frames.encode_cancel(OWNER + 1, b"k")
    )
    rest = (
        frames.encode_q(9, 200, OWNER + 3, b"other")
        + frames.encode_extend(kept, 250, b"kept")
        + frames.encode_acquire(0, 200, OWNER + 4, b"another")
        + free
        + frames.encode_hello(b"nobody")
        + b"?"
        + frames.encode_release(kept, b"kept")  # Ignored after the bad frame.
    )
    deliver_after_close(cluster, client, *(rest[at : at + 20] for at in range(0, len(rest), 20)))
    for key in (b"k", b"other", b"another"):
        assert cluster.request(watcher, frames.encode_q(0, 9, OWNER + 5 + len(key), key), b"G")
    assert cluster.leader.up.state is not None
    assert cluster.leader.up.state.table.held[b"kept"].token == kept
    assert len(client.replies) == written


def test_new_leader_defers_leftover_input() -> None:
    cluster = formed(limits=NodeLimits(held_back=2))
    leader, target = cluster.leader, cluster.followers[0]
    asking, client = cluster.connect(leader), cluster.connect(target)
    tokens = [
        cluster.request(asking, frames.encode_q(9, 200, OWNER + n, b"k%d" % n), b"G")[1] for n in range(3)
    ]
    assert leader.up.transfer(target.spec.name) is None
    leader.end_iteration()
    cluster.world.until(lambda: target.up.lead is not None)
    target.drops = lambda _place, kind, _payload: kind == 1
    cluster.world.run(20 * MS)
    assert target.up.clients.requests.state is State.DEFERRING
    deliver_after_close(
        cluster, client, *(frames.encode_release(token, b"k%d" % n) for n, token in enumerate(tokens))
    )
    target.drops = lambda _place, _kind, _payload: False
    cluster.world.run(200 * MS)
    assert target is cluster.leader
    assert target.up.state is not None
    assert list(target.up.state.table.held) == [b"k2"]  # The limit is two.
    assert target.up.clients.counters["held_back_full"] == 1


def test_follower_discards_leftover_input() -> None:
    cluster = formed()
    token = cluster.request(cluster.connect(cluster.leader), frames.encode_q(9, 200, OWNER + 1, b"k"), b"G")[
        1
    ]
    client = cluster.connect(cluster.followers[0])
    deliver_after_close(
        cluster, client, frames.encode_release(token, b"k") + frames.encode_q(0, 9, OWNER + 2, b"k")
    )
    assert cluster.leader.up.state is not None
    assert list(cluster.leader.up.state.table.held) == [b"k"]
    assert client.replies == []


def test_requests_over_the_deferral_limit_are_rejected() -> None:
    cluster = formed(limits=NodeLimits(held_back=3))
    leader = cluster.leader
    target = cluster.followers[0]
    client = cluster.connect(target)
    assert leader.up.transfer(target.spec.name) is None
    leader.end_iteration()
    cluster.world.until(lambda: target.up.lead is not None)
    target.drops = lambda _place, kind, _payload: kind == 1
    client.send(b"".join(frames.encode_q(9, 9, OWNER + n, b"k%d" % n) for n in range(1, 6)))
    cluster.world.run(100 * MS)
    assert client.opcodes() == "VV"
    target.drops = lambda _place, _kind, _payload: False
    cluster.world.run(200 * MS)
    assert len(client.replies_with(frames.GRANTED_WAITED)) == 3


# --- keep-alives and probes


@pytest.mark.costly
def test_idle_session_gets_keepalives() -> None:
    cluster = formed()
    client = cluster.connect(cluster.followers[0])
    cluster.world.run(3 * SECOND + 200 * MS)
    assert client.keepalives == 1
    cluster.world.run(27 * SECOND)
    assert 10 <= client.keepalives <= 16


@needs_sources
def test_timeout_probes_idle_sessions_of_the_same_host_once() -> None:
    cluster = formed()
    leader = cluster.leader
    dead, dead_too = cluster.connect(leader), cluster.connect(leader)
    silent, elsewhere = cluster.connect(leader), cluster.connect(leader, "10.0.0.8")
    busy = cluster.connect(leader)
    cluster.world.run(4 * SECOND)
    before = [client.keepalives for client in (silent, elsewhere, busy)]
    scan = leader.up.clients.tick
    leader.up.clients.tick = lambda now_ns: None  # type: ignore[method-assign]
    busy.send(frames.KEEPALIVE)
    cluster.world.run(20 * MS)
    disconnect(cluster, dead, by_timeout=True)
    disconnect(cluster, dead_too, by_timeout=True)
    after = [client.keepalives for client in (silent, elsewhere, busy)]
    assert [b - a for a, b in zip(before, after, strict=True)] == [1, 0, 0]
    leader.up.clients.tick = scan  # type: ignore[method-assign]


@needs_sources
def test_mass_timeout_causes_a_linear_number_of_probes() -> None:
    cluster = formed()
    leader = cluster.leader
    clients = [leader.connect() for _ in range(300)]
    cluster.world.run(4 * SECOND)
    probes = 0
    probe = leader.up.clients.sliced.probe

    def counted(session: object) -> None:
        nonlocal probes
        probes += 1
        probe(session)  # type: ignore[arg-type]

    leader.up.clients.sliced.probe = counted  # type: ignore[method-assign]
    for client in clients[:200]:
        client.close(by_timeout=True)
        cluster.world.run(MS)
    cluster.world.run(SECOND)
    assert 100 <= probes <= 300


def test_slow_consumer_gets_an_error() -> None:
    cluster = formed()
    leader = cluster.leader
    slow = cluster.connect(leader)
    session = slow.session
    assert session is not None
    leader.call(lambda: leader.up.session_slow(session))
    cluster.world.run(20 * MS)
    assert reason(slow) == b"slow_consumer"
