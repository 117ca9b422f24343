"""The leader refuses newcomers only in a heavy rush, and only from a queue that cannot reach them."""

from collections import Counter, defaultdict
from itertools import count

import pytest

from tests.server.locks.manager.harness import NAMES, OWNER, Client, Harness
from ticketing.protocol.fields import SHARED
from ticketing.server.locks.manager.manager import ManagerLimits
from ticketing.server.locks.manager.session import ANSWERING
from ticketing.server.node.settings import NodeLimits

STEPS_PER_S = 50
REFUSING = ManagerLimits(refuse_in_rush=True)


class Shop:
    """Buyers who wait for 1 s, and hold their grant for one step."""

    def __init__(self, limits=REFUSING, *, retry=False, cancel_after_s=None, **asked):
        self.harness, self.client = Harness(limits), Client("shop")
        self.client.reads_queue_full = True
        self.retry, self.cancel_after_s, self.asked = retry, cancel_after_s, {"wait": 1} | asked
        self.owners, self.step = count(10), 0
        self.outcomes, self.cancels = {}, defaultdict(list)

    def buy(self, **asked):
        owner, asked = next(self.owners), {"keys": b"k"} | self.asked | asked
        asked["keys"] = asked["keys"].replace(b"#", b"%d" % owner)
        self.harness.want(self.client, owner, **asked)
        if self.cancel_after_s:
            self.cancels[self.step + self.cancel_after_s * STEPS_PER_S].append(owner)
        return owner

    def run(self, seconds, rate=0):
        """Send `rate` buyers a second, and count the replies to acquires."""
        harness, seen = self.harness, Counter()
        for _ in range(round(seconds * STEPS_PER_S)):
            self.step += 1
            for _ in range(rate // STEPS_PER_S):
                self.buy()
            for owner in self.cancels.pop(self.step, ()):
                if owner not in self.outcomes:
                    harness.cancel(self.client, owner)
            harness.drain()
            harness.wait(1 / STEPS_PER_S)
            replies, self.client.replies = self.client.replies, []
            for opcode, token, owner, _, key in replies:
                if owner:
                    self.outcomes[owner - OWNER] = name = "G" if token else NAMES[opcode]
                    seen[name] += 1
                    if token:
                        harness.release(self.client, token, key)
                    elif self.retry:
                        self.buy()
        return seen


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize(
    ("asked", "sales"),
    [({}, 50), ({"keys": b"cart# k"}, 50), ({"limit": 3}, 150), ({"wait": 30, "cancel_after_s": 1}, 50)],
    ids=["lock", "key set", "semaphore", "outer timer"],
)
def test_heavy_rush_is_refused_and_the_key_stays_busy(asked, sales):
    shop = Shop(**asked)
    assert not shop.run(1.9, 1500)["F"]
    shop.run(3.1, 1500)
    seen = shop.run(1, 1500)
    assert (set(seen), seen["G"]) == ({"G", "F"}, sales)
    assert shop.harness.lock_manager.waiting == pytest.approx(sales / 2, abs=5)
    assert set(shop.harness.stats.key_refusals) == {b"k"}


def test_rush_spares_the_callers_who_can_be_served():
    shop = Shop()
    token = shop.harness.hold(Client("other"), 1, b"cart")
    shop.run(4, 1500)
    spared = [{"wait": 255}, {"wait": 3}, {"age_ms": 5}, {"holds": [token]}, {"keys": b"free"}]
    owners = [shop.buy(**asked) for asked in (*spared, {"wait": 0}, {})]
    shop.run(1, 1500)
    assert "".join(shop.outcomes[owner] for owner in owners) == "GGGGGTF"


def test_shortened_waits_of_a_lagging_client_do_not_make_the_usual_wait_look_patient():
    shop = Shop()
    shop.run(1.5, 1500)
    shop.asked["wait_ms"] = 600
    shop.run(0.5, 1500)
    shop.asked["wait_ms"] = 1000
    shop.run(0.2, 1500)
    shop.run(1, 1500)
    assert shop.harness.lock_manager.waiting < 50


@pytest.mark.costly
def test_patient_caller_is_spared_again_after_patient_losers_have_gone():
    shop = Shop(wait=2)
    shop.run(3, 1500)
    shop.asked["wait"] = 1
    shop.run(9, 1500)
    patient = [shop.buy(wait=2) for _ in range(10)]
    assert shop.run(1, 1500)["F"]
    assert {shop.outcomes[owner] for owner in patient} == {"G"}


def test_older_client_is_refused_with_a_timeout():
    shop = Shop()
    shop.client.reads_queue_full = False
    assert set(shop.run(3, 1500)) == {"G", "T"}
    late = [shop.buy() for _ in range(100)]
    shop.run(0.1)
    assert shop.outcomes[late[-1]] == "T"


def test_losers_of_a_moderate_rush_time_out():
    assert set(Shop(wait=2).run(6, 900)) == {"G", "T"}


def test_nobody_is_refused_by_default():
    assert not NodeLimits().refuse_in_rush
    assert set(Shop(ManagerLimits()).run(4, 1500)) == {"G", "T"}


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("rate", [0, 300])
def test_refusals_end_with_the_rush(rate):
    shop = Shop()
    assert shop.run(4, 1500)["F"]
    shop.run(1.3, rate)
    assert set(shop.run(2, 300)) == {"G", "T"}


@pytest.mark.costly
def test_a_few_workers_who_retry_do_not_prolong_the_refusals():
    shop = Shop()
    shop.run(4, 1500)
    workers, refused_steps = [shop.buy() for _ in range(45)], []
    for _ in range(7 * STEPS_PER_S):
        refused_steps.append(shop.run(1 / STEPS_PER_S)["F"])
        workers = [shop.buy() if owner in shop.outcomes else owner for owner in workers]
    assert any(refused_steps)
    assert not any(refused_steps[5 * STEPS_PER_S :])


def test_single_burst_and_the_calls_beside_it_are_not_refused():
    shop = Shop(wait_ms=300)
    assert set(shop.run(1, 5000) + shop.run(3, 100)) == {"G", "T"}


def test_long_queue_that_loses_nobody_is_not_refused():
    assert set(Shop(wait=200).run(4, 1500)) == {"G"}


@pytest.mark.costly
def test_readers_behind_a_stalled_writer_are_not_refused():
    shop, writer = Shop(limit=SHARED), Client("writer")
    token = shop.harness.hold(writer, 1)
    assert set(shop.run(3, 1500)) == {"T"}
    shop.harness.release(writer, token)
    shop.run(0.1, 1500)
    assert set(shop.run(0.5, 1500)) == {"G"}


def test_small_retry_loops_are_not_refused():
    shop = Shop(retry=True, wait_ms=100)
    assert set(shop.run(0.1, 4000) + shop.run(3)) == {"G", "T"}


@pytest.mark.costly
def test_large_retry_loops_do_not_spin_on_refusals():
    shop = Shop(retry=True)
    shop.run(1, 2000)
    seen = shop.run(8)
    assert 0 < seen["F"] < seen["T"]
    assert seen["G"] == 8 * STEPS_PER_S


def test_skipped_waiters_of_a_lost_client_do_not_fill_the_queue():
    shop, lost = Shop(), Client("lost")
    lost.liveness = ANSWERING
    for owner in range(10**6, 10**6 + 200):
        shop.harness.want(lost, owner, wait=60, lease=1)
    shop.run(2)
    shop.run(5, 1500)
    seen = shop.run(1, 1500)
    assert (set(seen), seen["G"]) == ({"G", "F"}, 50)
