"""What lost, paused and distant clients cost a queue after a lease expires, on a whole node."""

from itertools import count, pairwise

import pytest

from tests.server.node.fake_shell import OWNER, formed
from ticketing.common.units import MS, SECOND
from ticketing.operate.api_client.event_text import describe
from ticketing.protocol import frames
from ticketing.protocol.fields import SHARED
from ticketing.protocol.reports.models import StreamEvent, parse
from ticketing.protocol.rights import Rights
from ticketing.server.locks.manager.granting import liveness
from ticketing.server.locks.manager.granting.lost_clients import LAST_CHANCE_VISITS

KINDS = {"lock": {}, "key set": {"keys": b"j k"}, "permit": {"limit": 1}}


class Shop:
    def __init__(self):
        self.cluster = formed(1)
        self.cluster.cover_all_leases()
        self.world, self.node = self.cluster.world, self.cluster.leader
        self.owners = count(OWNER + 1)
        self.granted_ns, self.tokens = {}, {}
        self.run(1)

    def run(self, seconds):
        self.world.run(round(seconds * SECOND))

    def revoke(self, key=b"k"):
        """Revoke the key's oldest grant, as an operator does."""
        token, operations = (
            self.node.up.lead.lock_manager._table.held.oldest_token(key),
            self.node.up.operations,
        )
        self.node.call(lambda: operations.revoke(key, token, command_id=str(token), who="", why="", done=id))

    def counted(self, name):
        return self.node.up.leadership.stats.counters[name]


class Worker:
    """Like the oldest libraries, it answers only a keep-alive that it reads alone."""

    def __init__(self, shop, *, round_trip_ms=0, legacy=False):
        self.shop, self.legacy = shop, legacy
        self.frozen, self.unread = False, b""
        self.client = client = shop.cluster.connect(shop.node)
        self._decode = client.received
        client.received = lambda data: shop.world.after(round_trip_ms * MS, lambda: self._arrived(data))
        self._send_sample()

    def ask(self, keys=b"k", *, limit=0, lease=1, wait=60, times=1):
        now_us, owners = self.shop.world.now_ns // 1000, [next(self.shop.owners) for _ in range(times)]
        requests = (
            frames.encode_w(wait, lease, owner, keys.split(), limit, now_us, now_us) for owner in owners
        )
        self.client.send(b"".join(requests))
        self.shop.run(0.002)
        return owners[0]

    def release(self, owner):
        self.client.send(frames.encode_release(self.shop.tokens[owner], b"k"))
        self.shop.run(0.005)

    def wake(self):
        self.frozen = False
        self.read()

    def read(self):
        data, self.unread, seen = self.unread, b"", len(self.client.replies)
        if data == frames.KEEPALIVE:
            self._send_sample()
        self._decode(data)
        for _, token, owner, _, _ in self.client.replies[seen:]:
            if token and owner:
                self.shop.granted_ns[owner], self.shop.tokens[owner] = self.shop.world.now_ns, token

    def _arrived(self, data):
        self.unread += data
        if not self.frozen:
            self.read()

    def _send_sample(self):
        if not self.legacy:
            now_us = self.shop.world.now_ns // 1000
            self.client.send(frames.encode_w(0, 0, 0, (b"-",), 0, now_us, now_us))


@pytest.fixture
def shop():
    return Shop()


def frozen_worker(shop, **options):
    worker = Worker(shop, **options)
    worker.frozen = True
    return worker


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("workers", "waiters"), [(1, 9), (10, 3), (1, 2_500)])
def test_lost_workers_cost_one_lease(shop, kind, workers, waiters):
    for _ in range(workers):
        frozen_worker(shop).ask(times=waiters, **KINDS[kind])
    healthy = Worker(shop).ask(**KINDS[kind])
    shop.run(1.6)
    assert list(shop.tokens) == [healthy]
    assert (shop.counted("expired"), shop.counted("skipped")) == (1, workers * waiters - 1)


@pytest.mark.parametrize("lost_after_ms", range(0, 1000, 130))
def test_bound_holds_whenever_the_worker_is_lost(shop, lost_after_ms):
    lost = Worker(shop)
    lost.ask(times=5)
    healthy = Worker(shop).ask()
    shop.run(lost_after_ms / 1000)
    lost.frozen = True
    shop.run(2)
    assert healthy in shop.tokens


@pytest.mark.parametrize("kind", KINDS)
def test_revocation_does_not_hand_the_key_back_to_the_lost_worker(shop, kind):
    frozen_worker(shop).ask(times=5, lease=30, **KINDS[kind])
    healthy = Worker(shop).ask(**KINDS[kind])
    shop.run(3)
    shop.revoke()
    shop.run(0.6)
    assert list(shop.tokens) == [healthy]


def test_revocation_keeps_the_order_of_clients_that_answer(shop):
    owners = [Worker(shop).ask(lease=30) for _ in range(3)]
    shop.run(3)
    shop.revoke()
    shop.run(0.01)
    assert (list(shop.tokens), shop.counted("skipped")) == (owners[:2], 0)


def test_lost_readers_between_healthy_writers_cost_one_lease(shop):
    healthy, writers = Worker(shop), []
    for _ in range(10):
        writers.append(healthy.ask())
        frozen_worker(shop).ask(limit=SHARED)
    began_ns = shop.world.now_ns
    for owner in writers:
        shop.world.until(lambda owner=owner: owner in shop.tokens)
        healthy.release(owner)
    assert SECOND < shop.world.now_ns - began_ns < 2 * SECOND


def test_keys_behind_a_lost_key_set_are_checked_at_the_same_time(shop):
    for keys in (b"a", b"a b", b"b c", b"c k", b"k"):
        frozen_worker(shop).ask(keys)
    healthy = Worker(shop).ask()
    shop.run(1.6)
    assert healthy in shop.tokens


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("wait", [0, 5])
def test_key_with_only_lost_waiters_is_free_for_a_newcomer(shop, kind, wait):
    frozen_worker(shop).ask(times=5, **KINDS[kind])
    shop.run(2.5)
    assert Worker(shop).ask(wait=wait, **KINDS[kind]) in shop.tokens


def test_silent_client_keeps_its_leases_and_its_turn_on_other_keys(shop):
    paused, healthy = frozen_worker(shop), Worker(shop)
    holder = healthy.ask(lease=30)
    paused.ask(b"held", lease=30)
    paused.ask(b"expires", times=2)
    paused.ask(lease=30)
    healthy.ask(b"held")
    healthy.ask()
    shop.run(2)
    healthy.release(holder)
    shop.run(2)
    assert (list(shop.tokens), shop.counted("skipped")) == ([holder], 1)


@pytest.mark.parametrize(("pause_s", "return_s"), [(2, 0.01), (4, 1), (20, 3)])
def test_paused_client_returns_to_its_position_without_an_error(shop, pause_s, return_s):
    paused, healthy = frozen_worker(shop), Worker(shop)
    healthy.ask()
    first, passing, *others = [worker.ask(lease=30) for worker in (paused, healthy, healthy, paused, healthy)]
    shop.run(pause_s)
    paused.wake()
    shop.run(return_s)
    for owner in (passing, first, *others):
        assert list(shop.tokens)[-1] == owner
        healthy.release(owner)
    assert paused.client.opcodes() == "GG"
    assert shop.counted("skipped") == shop.counted("restored") == 1


def test_long_queue_returns_in_order(shop):
    Worker(shop).ask()
    paused = frozen_worker(shop)
    first = paused.ask(limit=SHARED, times=2_500)
    shop.run(2)
    paused.wake()
    shop.run(0.1)
    assert list(shop.tokens)[1:] == list(range(first, first + 2_500))


@pytest.mark.parametrize("other_output", [False, True])
def test_client_whose_event_loop_is_always_blocked_is_served(shop, other_output):
    Worker(shop).ask()
    blocked = frozen_worker(shop)
    owner = blocked.ask()
    if other_output:
        blocked.ask(wait=0)
    for _ in range(6 if other_output else 2):
        shop.run(1)
        blocked.read()
    assert owner in shop.tokens


@pytest.mark.parametrize(
    ("round_trip_ms", "apart_s"), [(0, 1.02), (150, 1.02), (280, 1.02), (600, 1.5), (1000, 1.5)]
)
def test_distant_clients_keep_their_order_and_pace(shop, round_trip_ms, apart_s):
    owners = [Worker(shop, round_trip_ms=each).ask() for each in [0, round_trip_ms] * 4]
    shop.run(12)
    assert sorted(shop.tokens, key=shop.tokens.get) == owners
    times = [shop.granted_ns[owner] for owner in owners[::2]]
    assert max(later - earlier for earlier, later in pairwise(times)) < (1 + apart_s) * SECOND


def test_expiring_leases_probe_only_the_front_of_a_long_queue(shop):
    workers = [Worker(shop) for _ in range(50)]
    owners = [worker.ask() for worker in workers]
    workers[-1].ask(times=10_000)
    shop.run(5)
    assert list(shop.tokens) == owners[:6]
    assert shop.granted_ns[owners[5]] - shop.granted_ns[owners[0]] < 5.02 * SECOND
    assert not any(worker.client.session.probed_ns for worker in workers[10:])


def test_hand_overs_by_release_send_no_probe(shop):
    workers = [Worker(shop) for _ in range(12)]
    for worker, owner in [(worker, worker.ask()) for worker in workers]:
        shop.run(0.1)
        worker.release(owner)
    assert not any(worker.client.keepalives for worker in workers)


def test_client_that_sends_no_clock_samples_is_never_skipped(shop):
    legacy = frozen_worker(shop, legacy=True)
    legacy.client.send(b"".join(frames.encode_acquire(60, 1, owner, b"k") for owner in (1, 2, 3)))
    Worker(shop).ask()
    shop.run(2.1)
    legacy.wake()
    assert list(shop.tokens) == [1, 2, 3]


def test_client_without_clock_samples_is_served_behind_more_lost_ones_than_one_slice(shop, monkeypatch):
    monkeypatch.setattr(liveness, "CHECKS_PER_SLICE", 2)
    for _ in range(6):
        frozen_worker(shop).ask()
    Worker(shop, legacy=True).client.send(frames.encode_acquire(60, 1, 1, b"k"))
    shop.run(1.6)
    assert list(shop.tokens) == [1]


def test_last_chance_does_not_overlook_a_rival_far_behind(shop):
    Worker(shop).ask()
    shop.run(0.2)
    lost = frozen_worker(shop)
    lost.ask(wait=1, lease=30)
    lost.ask(lease=30, times=LAST_CHANCE_VISITS)
    healthy = Worker(shop).ask()
    shop.run(2)
    assert healthy in shop.tokens


def test_doubted_client_gets_no_last_chance_at_a_key_that_is_held(shop):
    Worker(shop).ask(b"j", lease=30)
    Worker(shop).ask()
    lost = frozen_worker(shop)
    lost.ask()
    lost.ask(b"j", wait=2)
    shop.run(3)
    lost.read()
    assert lost.client.opcodes() == "T"


def test_last_chance_keeps_to_the_quota(shop):
    Worker(shop).ask(b"j k")
    paused = frozen_worker(shop)
    paused.client.session.rights = Rights("team", max_held=1)
    paused.ask(b"j", wait=2, lease=30)
    paused.ask(b"k", wait=3, lease=30)
    shop.run(4)
    paused.read()
    assert paused.client.opcodes() == "GB"


def test_next_waiter_is_served_when_the_doubted_one_leaves(shop):
    lost = frozen_worker(shop)
    lost.ask(times=2)
    healthy = Worker(shop).ask()
    shop.run(1.01)
    lost.client.close()
    shop.run(0.01)
    assert healthy in shop.tokens


def test_stalled_leader_does_not_take_its_clients_for_silent(shop):
    slow = frozen_worker(shop)
    slow.ask(times=2)
    shop.run(1.05)
    shop.node.pause()
    shop.run(1)
    shop.node.resume()
    shop.run(0.1)
    assert shop.counted("skipped") == 0


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("end", "reply"), [("timeout", "T"), ("cancel", "R"), ("close", "")])
def test_skipped_waiter_ends_like_any_other_and_leaves_nothing(shop, kind, end, reply):
    Worker(shop).ask(**KINDS[kind])
    lost = frozen_worker(shop)
    owner = lost.ask(wait=3, **KINDS[kind])
    shop.run(2)
    if end == "cancel":
        lost.client.send(frames.encode_cancel(owner, b"j" if kind == "key set" else b"k"))
    elif end == "close":
        lost.client.close()
    else:
        Worker(shop).ask(lease=30, **KINDS[kind])
    shop.run(2)
    lost.read()
    manager = shop.node.up.lead.lock_manager
    assert (shop.counted("skipped"), lost.client.opcodes()) == (1, reply)
    assert manager.keys.states == manager.keys.in_doubt == manager.liveness.checks == {}
    assert manager._waiters.skipped.by_session == manager._waiters.skipped.count_on == {}


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("wait", [1, 3], ids=["during the check", "skipped"])
def test_paused_client_gets_a_free_key_when_its_wait_ends(shop, kind, wait):
    Worker(shop).ask(**KINDS[kind])
    shop.run(0.2)
    paused = frozen_worker(shop)
    first = paused.ask(wait=wait, lease=30, times=2, **KINDS[kind])
    shop.run(4)
    paused.wake()
    assert (list(shop.tokens)[1:], paused.client.opcodes().count("T")) == ([first], 1)


def test_paused_client_gets_all_its_free_keys_and_shared_locks(shop):
    Worker(shop).ask(b"j k")
    paused = frozen_worker(shop)
    paused.ask(b"j", wait=2, lease=30)
    for _ in range(3):
        paused.ask(limit=SHARED, wait=3, lease=30)
    shop.run(4)
    paused.wake()
    assert paused.client.opcodes() == "GGGG"


@pytest.mark.parametrize("limit", [SHARED, 4], ids=["readers", "permits"])
@pytest.mark.parametrize("waits", [(3, 4, 5, 6), (6, 5, 4, 3), (9, 3, 60, 5)])
@pytest.mark.parametrize("sessions", [1, 4])
def test_paused_sharers_all_get_a_free_key_whenever_their_waits_end(shop, limit, waits, sessions):
    Worker(shop).ask(limit=0 if limit == SHARED else limit, times=1 if limit == SHARED else limit)
    workers = [frozen_worker(shop) for _ in range(sessions)]
    owners = [
        workers[index % sessions].ask(limit=limit, wait=wait, lease=30) for index, wait in enumerate(waits)
    ]
    shop.run(7)
    for worker in workers:
        worker.wake()
    shop.run(0.1)
    assert sorted(owners, key=shop.tokens.__getitem__) == owners


def test_stalled_leader_ends_the_waits_of_paused_readers_together(shop):
    Worker(shop).ask()
    paused = frozen_worker(shop)
    for wait in (4, 3):
        paused.ask(limit=SHARED, wait=wait, lease=30)
    shop.run(2.8)
    shop.node.pause()
    shop.run(1.5)
    shop.node.resume()
    shop.run(0.1)
    paused.wake()
    assert paused.client.opcodes() == "GG"


def test_waiter_ahead_gets_no_early_permit_that_helps_nobody(shop):
    Worker(shop).ask(limit=1)
    paused = frozen_worker(shop)
    paused.ask(limit=1, wait=60)
    paused.ask(limit=1, wait=3)
    shop.run(4)
    paused.wake()
    assert paused.client.opcodes() == "T"


def test_lost_readers_do_not_renew_their_last_chance(shop):
    Worker(shop).ask()
    lost = frozen_worker(shop)
    for wait in range(2, 20):
        lost.ask(limit=SHARED, wait=wait, lease=3)
    shop.run(2 + 2 * 3)
    assert Worker(shop).ask(wait=0) in shop.tokens


def test_revoked_last_chance_is_not_given_again(shop):
    Worker(shop).ask()
    lost = frozen_worker(shop)
    for wait in (2, 4):
        lost.ask(wait=wait, lease=30)
    shop.run(3)
    shop.revoke()
    shop.run(2)
    assert Worker(shop).ask(wait=0) in shop.tokens


@pytest.mark.parametrize("wait", [1, 3], ids=["during the check", "skipped"])
def test_silent_client_gets_no_key_that_an_answering_client_waits_for(shop, wait):
    Worker(shop).ask(b"j", lease=4)
    Worker(shop).ask()
    shop.run(0.2)
    frozen_worker(shop).ask(wait=wait, lease=30)
    healthy = Worker(shop).ask(b"j k")
    shop.run(4)
    assert healthy in shop.tokens


@pytest.mark.parametrize("kind", KINDS)
def test_lost_sessions_get_a_free_key_only_once(shop, kind):
    Worker(shop).ask(**KINDS[kind])
    for wait in (2, 4, 6):
        frozen_worker(shop).ask(wait=wait, **KINDS[kind])
    shop.run(6.5)
    assert shop.counted("expired") == 2
    assert Worker(shop).ask(wait=0, **KINDS[kind]) in shop.tokens


def test_next_paused_client_gets_the_key_once_the_first_has_answered(shop):
    Worker(shop).ask()
    workers = [frozen_worker(shop), frozen_worker(shop)]
    owners = [workers[0].ask(wait=2, lease=30), workers[1].ask(wait=4, lease=30)]
    for worker, owner in zip(workers, owners, strict=True):
        shop.run(2.5)
        worker.wake()
        assert owner in shop.tokens
        worker.release(owner)


def test_one_event_names_the_silent_client(shop):
    lost = frozen_worker(shop)
    lost.client.send(frames.encode_hello(b"web-2"))
    lost.ask(times=4)
    shop.run(3)
    (event,) = [each for each in shop.node.up.events.read(0, 100).events if each.get("what") == "skipped"]
    assert (
        describe(parse(StreamEvent, event), "a") == "k: skipped the waiters of web-2, which does not answer"
    )
    assert (shop.node.logged("waiters skipped"), shop.counted("not_leading")) == (1, 0)
