"""What whole nodes report about their clients' troubles."""

from itertools import count

import pytest

from tests.server.node.fake_shell import OWNER, formed
from ticketing.common.units import MS, SECOND
from ticketing.protocol import frames
from ticketing.protocol.fields import SHARED
from ticketing.protocol.reports.models import StuckKey, WrongTokens
from ticketing.server.node.clients.evidence import FORGET_NS, SOURCES_MAX

SAMPLE = frames.encode_w(0, 0, 0, [b"-"], 0, 1, 1)
owners = count(OWNER + 1)


def evidence(machine):
    return machine.up.status().clients


def keep_sending(cluster, clients, frame, seconds):
    for _ in range(seconds // 3):
        for client in clients:
            client.send(frame)
        cluster.world.run(3 * SECOND)


# --- presence


def test_a_library_is_present_until_its_process_freezes():
    cluster = formed()
    leader, follower = cluster.leader, cluster.followers[0]
    keep_sending(cluster, [cluster.connect(follower)], SAMPLE, 21)
    assert evidence(follower).present_ms >= 18_000
    assert evidence(leader).silent_ms >= 21_000
    cluster.world.run(5 * SECOND)
    assert follower.up.clients.ready_count == 1
    assert evidence(follower).present_ms == 0


def test_short_sessions_count_as_behind_a_load_balancer():
    cluster = formed()
    follower = cluster.followers[0]
    for _ in range(10):
        client = cluster.connect(follower)
        client.send(SAMPLE)
        cluster.world.run(10 * MS)
        client.close()
        cluster.world.run(SECOND)
    assert evidence(follower).present_ms >= 9_000


def test_a_break_or_a_new_leader_starts_the_time_again():
    cluster = formed()
    follower = cluster.followers[0]
    client = cluster.connect(follower)
    keep_sending(cluster, [client], SAMPLE, 9)
    cluster.world.run(6 * SECOND)
    keep_sending(cluster, [client], SAMPLE, 9)
    assert evidence(follower).present_ms == 6_000
    cluster.leader.kill()
    cluster.settle()
    assert evidence(follower).present_ms == 0
    assert evidence(cluster.leader).silent_ms < 1_000


def test_another_client_is_heard_but_need_not_seek_the_leader():
    cluster = formed()
    leader, follower = cluster.leader, cluster.followers[0]
    keep_sending(cluster, [cluster.connect(leader), cluster.connect(follower)], frames.KEEPALIVE, 9)
    assert evidence(follower).present_ms == 0
    assert evidence(leader).silent_ms <= 3_000


def test_a_probe_that_only_authenticates_is_not_heard():
    cluster = formed()
    cluster.world.run(5 * SECOND)
    cluster.connect(cluster.leader)
    cluster.world.run(SECOND)
    assert evidence(cluster.leader).silent_ms >= 6_000


# --- wrong tokens


def fail(cluster, source, response=None):
    client = cluster.leader.connect(source)
    if response is not None:
        send = client.send
        client.send = lambda _data: send(response)
    cluster.world.run(10 * MS)


@pytest.mark.costly
def test_wrong_tokens_are_counted_by_address_and_then_forgotten():
    cluster = formed(1, client_tokens=("right",))
    for source in ("10.0.0.1", "10.0.0.2", "10.0.0.2", "10.0.0.3"):
        fail(cluster, source)
        cluster.world.run(50 * SECOND)
    wrong = evidence(cluster.leader).wrong_tokens
    assert (wrong.count, wrong.first_ago_ms // 1_000, wrong.last_ago_ms // 1_000) == (4, 200, 50)
    assert wrong.sources == {"10.0.0.2": 2, "10.0.0.3": 1}
    cluster.world.run(FORGET_NS)
    assert evidence(cluster.leader).wrong_tokens == WrongTokens()
    fail(cluster, "10.0.0.2")
    assert evidence(cluster.leader).wrong_tokens == WrongTokens(1, 10, 10, {"10.0.0.2": 1})
    assert cluster.leader.up.status().counters["wrong_token"] == 5


def test_many_addresses_take_bounded_memory():
    cluster = formed(1, client_tokens=("right",))
    for number in range(3 * SOURCES_MAX):
        fail(cluster, f"10.0.1.{number}")
    wrong = evidence(cluster.leader).wrong_tokens
    assert (wrong.count, len(wrong.sources)) == (3 * SOURCES_MAX, SOURCES_MAX)


@pytest.mark.parametrize(
    "line",
    [b"GET / HTTP/1.1\r\n\r\n", b"\n", b"PING\r\n", b"PROXY TCP4 10.0.0.10 10.0.0.20 40000 5225\r\n"],
)
def test_a_health_check_is_no_wrong_token(line):
    cluster = formed(1, client_tokens=("right",))
    fail(cluster, "10.0.0.1", line)
    status = cluster.leader.up.status()
    assert (status.counters["auth_failed"], status.counters["wrong_token"]) == (1, 0)
    assert status.clients.wrong_tokens == WrongTokens()


# --- stuck keys


class Shop:
    def __init__(self):
        self.cluster = formed(1)
        self.cluster.cover_all_leases()
        self.holder, self.buyers = (self.cluster.connect(self.cluster.leader) for _ in range(2))
        self.holder.send(frames.encode_hello(b"importer"))

    def hold(self, limit=0, lease=250):
        self.holder.send(frames.encode_w(0, lease, next(owners), [b"stock"], limit, 1, 1))
        self.cluster.world.run(10 * MS)

    def ask(self, callers, wait, keys=(b"stock",), limit=0):
        for _ in range(callers):
            self.buyers.send(frames.encode_w(wait, 5, next(owners), keys, limit, 1, 1))

    def stuck_after(self, seconds):
        self.cluster.world.run(seconds * SECOND)
        return self.cluster.leader.up.status().locks.stuck


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize(("held", "asked"), [(0, 0), (1, 1), (SHARED, 0)])
def test_a_key_is_stuck_while_callers_time_out_behind_one_holder(held, asked):
    shop = Shop()
    shop.hold(held)
    shop.ask(20, wait=2, limit=asked)
    shop.ask(1, wait=30, limit=asked)
    assert shop.stuck_after(9) == StuckKey()
    stuck = shop.stuck_after(2)
    assert stuck == StuckKey("stock", "importer", stuck.held_ms, waiting=1, timeouts=20)
    assert stuck.held_ms // 1_000 == 11
    assert shop.stuck_after(60) == StuckKey()


def test_a_key_set_is_stuck_on_its_held_key():
    shop = Shop()
    shop.hold()
    shop.ask(20, wait=2, keys=(b"basket", b"stock"))
    shop.ask(1, wait=30, keys=(b"basket", b"stock"))
    assert shop.stuck_after(11).key == "stock"


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize(("callers", "wait", "seconds"), [(19, 2, 11), (30, 0, 11), (30, 255, 256)])
def test_a_few_timeouts_tries_and_standbys_are_normal(callers, wait, seconds):
    shop = Shop()
    shop.hold()
    shop.ask(callers, wait)
    shop.stuck_after(10)
    (grant,) = shop.holder.replies_with(frames.GRANTED_WAITED) + shop.holder.replies_with(frames.GRANTED)
    shop.holder.send(frames.encode_extend(grant[1], 250, b"stock"))
    assert shop.stuck_after(seconds - 10) == StuckKey()
    counters = shop.cluster.leader.up.status().counters
    assert counters[{0: "lock_not_free", 2: "lock_timeout", 255: "lock_lapsed"}[wait]] == callers


def test_a_semaphore_whose_permits_change_hands_is_not_stuck():
    shop = Shop()
    shop.hold(2)
    shop.stuck_after(20)
    shop.hold(2)
    shop.ask(20, wait=2, limit=2)
    assert shop.stuck_after(3) == StuckKey()
    assert shop.stuck_after(8).timeouts == 20
