"""The check of waits holds every call to one bound, and a call in a common step to less."""

from collections import Counter
from types import SimpleNamespace

import pytest

from tests.sim.library.calls import Call
from tests.sim.library.redials import Redials
from tests.sim.library.waits import Waits
from tests.sim.library.wire import Wire
from tests.sim.world import MS, S, World
from ticketing.protocol import frames

OWNER = 1 << 63
TOKEN = 7
ON_TIME = "a wait ends on time"


class Process:
    """One connection and one call, with a script in place of the library and the node."""

    def __init__(self, *, calm=False, **handshake):
        self.world = World(0)
        self.failed = set()
        self.waits = Waits(self.world, lambda rule, _: self.failed.add(rule), lambda _: calm, Counter())
        self.connect(**handshake)

    def connect(self, *, dial_ms=1, node_ms=1, stall_ms=0):
        self.wire = Wire(
            self.world, "app", "socket", self.waits, Redials(self.world, pytest.fail), lambda _: None
        )
        self.sleep(dial_ms)
        self.wire.read(b"banner\n")
        self.wire.sent(b"proof\n")
        self.sleep(node_ms)
        self.wire.arrived()
        self.sleep(stall_ms)
        self.wire.read(frames.KEEPALIVE)

    def sleep(self, ms):
        self.world.run(self.world.now + ms * MS)

    def call(self, wait_s, *, blocking=False):
        app, now = SimpleNamespace(name="app"), self.world.now
        self.current = Call(
            (b"k",),
            began_ns=now,
            app=app,
            kind="lock",
            wait_ns=wait_s * S,
            highest_token=0,
            blocking=blocking,
        )
        self.waits.began(self.current)

    def send(self):
        self.wire.sent(frames.encode_w(self.current.wait_ns // S, 1, OWNER, [b"k"], 0, 0, 0))

    def release(self, key):
        self.waits.releasing([key])
        self.wire.sent(frames.encode_release(TOKEN, key))

    def reply(self, opcode, ident=OWNER):
        self.waits.reply_read(self.wire, opcode, ident)

    def allowed_ms(self):
        """Return how much longer the call may take, to the nearest 100 ms."""
        began_ns = self.world.now
        assert not self.failed
        while not self.failed:
            self.sleep(10)
            self.waits.check()
        assert self.failed == {ON_TIME}
        return round((self.world.now - began_ns) / MS, -2)


def waiting(wait_s=1, **options):
    process = Process(**options)
    process.call(wait_s)
    process.send()
    return process


@pytest.mark.parametrize(
    ("opcode", "allowed_ms"), [(frames.GRANTED_WAITED, 100), (frames.TIMEOUT, 200), (frames.NOT_LEADING, 600)]
)
def test_a_reply_at_the_deadline_ends_the_call_or_gives_it_one_grace_period(opcode, allowed_ms):
    process = waiting()
    process.sleep(1000)
    process.reply(opcode)
    assert process.allowed_ms() == allowed_ms


def test_silence_explains_a_grace_period_with_the_true_round_trip():
    assert waiting().allowed_ms() == 1600
    assert waiting(node_ms=900).allowed_ms() == 2500


def test_a_stall_in_the_handshake_explains_nothing_later_unless_the_dial_was_slow_too():
    assert waiting(stall_ms=2500).allowed_ms() == 1600
    assert waiting(dial_ms=1000, stall_ms=2500).allowed_ms() == 2600


def test_a_stall_in_the_name_look_up_makes_the_dial_slow():
    for idle_ms, allowed_ms in ((0, 2600), (200, 1600)):
        process = Process()
        process.waits.stalled(process.world.now + S, only_the_loop=False)
        process.sleep(1000 + idle_ms)
        process.connect(stall_ms=2500)
        process.call(1)
        process.send()
        assert process.allowed_ms() == allowed_ms


def test_a_stall_explains_only_its_part_after_the_deadline():
    for stall_ms, allowed_ms in ((900, 1600), (3000, 3600)):
        process = waiting()
        process.waits.stalled(process.world.now + stall_ms * MS, only_the_loop=False)
        assert process.allowed_ms() == allowed_ms


def test_a_cancel_gets_a_grace_period_or_after_a_stall_the_bound():
    for stall_ms, allowed_ms in ((0, 1600), (6000, 12000)):
        process = waiting()
        process.wire.closed()
        if stall_ms:
            process.waits.stalled(process.world.now + stall_ms * MS, only_the_loop=False)
        assert process.allowed_ms() == allowed_ms


@pytest.mark.parametrize(("took_ns", "is_stale"), [(0, True), (6 * S, False)])
def test_only_an_interrupted_read_hides_the_age_of_the_input_behind_it(took_ns, is_stale):
    """Seed 103896: the process froze after the kernel had returned a reply, and before it read the clock."""
    process = Process()
    process.sleep(6000)
    process.wire.read(frames.KEEPALIVE, took_ns)
    assert process.wire.is_stale
    process.wire.read(frames.KEEPALIVE)
    assert process.wire.is_stale is is_stale


def test_a_request_whose_write_failed_is_lost():
    """Seed 104892: the write met a reset, and the cancel followed only after a freeze."""
    process = Process(node_ms=500)
    process.call(1)
    process.wire.failed_to_send(frames.encode_w(1, 1, OWNER, [b"k"], 0, 0, 0))
    process.wire.closed()
    assert process.allowed_ms() == 2100


@pytest.mark.parametrize(("key", "allowed_ms"), [(b"k", 2100), (b"other", 1600)])
def test_a_request_that_never_left_its_session_is_lost_too(key, allowed_ms):
    """Seed 103459: the session closed before its next write, so only the cancel showed the request."""
    process = Process(node_ms=500)
    process.call(1)
    process.wire.sent(frames.encode_cancel(OWNER, key))
    assert process.allowed_ms() == allowed_ms


@pytest.mark.parametrize(
    ("wait_s", "address", "allowed_ms"), [(0, "hinted:1", 6000), (0, "known:1", 5000), (1, "hinted:1", 600)]
)
def test_only_the_first_look_up_of_a_name_restarts_the_bound_of_a_try(wait_s, address, allowed_ms):
    """Seed 101607: a node named a leader that the broker had never dialled, and that dial got its full time."""
    process = Process()
    process.waits.dialled("known:1")
    process.call(wait_s)
    process.sleep(1000)
    process.waits.dialled(address)
    assert process.allowed_ms() == allowed_ms


def test_a_blocked_loop_explains_no_late_blocking_call():
    process = Process()
    process.call(1, blocking=True)
    process.waits.stalled(5 * S, only_the_loop=True)
    assert process.allowed_ms() == 1600


def test_a_calm_cluster_explains_no_unsent_call():
    for calm, allowed_ms in ((False, 6000), (True, 100)):
        process = Process(calm=calm)
        process.call(0)
        assert process.allowed_ms() == allowed_ms


def test_only_a_recent_release_of_the_same_key_explains_a_wait_after_a_refusal():
    for key, age_ms, allowed_ms in ((b"k", 0, 6000), (b"other", 0, 200), (b"k", 6100, 200)):
        process = Process()
        process.release(key)
        process.sleep(age_ms)
        process.call(0)
        process.send()
        process.reply(frames.TIMEOUT)
        assert process.allowed_ms() == allowed_ms


@pytest.mark.parametrize("wait_s", [0, 1])
def test_no_series_of_steps_outlasts_the_bound(wait_s):
    process = waiting(wait_s)
    for _ in range(10 * wait_s + 58):
        process.sleep(100)
        process.reply(frames.NOT_LEADING)
        process.send()
    assert process.allowed_ms() == 200


@pytest.mark.parametrize(("running_ms", "is_excused"), [(1, True), (200, False)])
def test_only_a_stall_directly_after_another_may_hide_old_input(running_ms, is_excused):
    """Seed 300190: the second stall came between the loop's look at its sockets and the session's timer."""
    process = Process()
    process.waits.stalled(process.world.now + S, only_the_loop=True)
    process.sleep(1000 + running_ms)
    process.waits.stalled(process.world.now + 6 * S, only_the_loop=False)
    process.sleep(6000)
    process.wire.read(frames.KEEPALIVE)
    process.call(1)
    process.send()
    assert (not process.failed) is is_excused


def test_input_that_waited_through_a_freeze_shows_no_life():
    assert waiting(stall_ms=3900).failed == set()
    assert waiting(stall_ms=4100).failed == {"no acquire on a session in doubt"}
