"""The indexes of `WaitQueues`."""

from copy import copy
from random import Random

from tests.server.locks.manager.harness import OWNER, Client, S
from ticketing.common.units import NEVER_NS
from ticketing.protocol import frames
from ticketing.server.locks.manager.queues.wait_queue import WaitQueues
from ticketing.server.locks.manager.records import ActiveKey, Waiter


def waiter(client: Client, owner: int, wait: int, read_ns: int) -> Waiter:
    return Waiter(client, frames.Q, wait * 1000, 10, OWNER + owner, read_ns)


def test_requeued_waiter_keeps_its_deadline_order() -> None:
    waiters, state, client = WaitQueues(), ActiveKey(b"k", free=False), Client("a")
    early = waiter(client, 1, 5, 0)
    late = waiter(client, 2, 5, 3 * S)
    waiters.add(state, late)
    waiters.add(state, early)
    assert waiters.deadlines.next_due_ns == 5 * S
    assert waiters.deadlines.overdue(5 * S, 10) == [early]
    waiters.remove(early)
    assert waiters.deadlines.next_due_ns == 8 * S
    assert waiters.deadlines.overdue(8 * S, 10) == [late]


def test_requeued_waiter_is_first() -> None:
    waiters, state, client = WaitQueues(), ActiveKey(b"k", free=False), Client("a")
    first, second = waiter(client, 1, 5, 0), waiter(client, 2, 5, 1 * S)
    waiters.add(state, first)
    waiters.add(state, second)
    waiters.remove(first)
    waiters.put_back(state, first)
    assert state.first is first
    assert first.behind is second
    assert waiters.deadlines.overdue(9 * S, 10) == [first, second]


def test_requeued_waiter_stays_behind_an_older_call_that_was_sent_again() -> None:
    waiters, state = WaitQueues(), ActiveKey(b"k", free=False)
    granted, older = waiter(Client("a"), 1, 5, 2 * S), waiter(Client("b"), 2, 5, 3 * S)
    waiters.add(state, granted)
    waiters.remove(granted)
    waiters.add(state, older, age_ns=2 * S)
    waiters.put_back(state, granted)
    assert (state.first, state.last) == (older, granted)


def test_try_acquire_has_no_deadline() -> None:
    waiters, state = WaitQueues(), ActiveKey(b"k", free=True)
    once = waiter(Client("a"), 1, 0, 0)
    waiters.add(state, once)
    assert waiters.deadlines.next_due_ns == NEVER_NS
    assert waiters.deadlines.overdue(1 << 61, 10) == []
    assert waiters.count == 1
    waiters.remove(once)
    assert (waiters.count, state.try_waiter) == (0, None)


def test_removal_in_any_order_keeps_the_indexes_consistent() -> None:
    draw = Random(7)
    waiters = WaitQueues()
    states = [ActiveKey(b"k%d" % n, free=False) for n in range(3)]
    sessions = [Client(f"c{n}") for n in range(3)]
    present: list[Waiter] = []
    for step in range(3_000):
        if present and draw.random() < 0.5:
            waiters.remove(present.pop(draw.randrange(len(present))))
        else:
            one = waiter(draw.choice(sessions), draw.randint(1, 40), draw.choice((1, 2, 255)), step)
            waiters.add(draw.choice(states), one)
            present.append(one)
        assert waiters.count == len(present)
        assert waiters.deadlines.next_due_ns <= min((one.due_ns for one in present), default=NEVER_NS)
        if step % 50 == 0:
            check(waiters, states, sessions, present)


def check(
    waiters: WaitQueues, states: list[ActiveKey], sessions: list[Client], present: list[Waiter]
) -> None:
    for state in states:
        mine = [one for one in present if one.state is state]
        queue = []
        one = state.first
        while one is not None:
            queue.append(one)
            one = one.behind
        assert queue == mine
        assert state.last is (mine[-1] if mine else None)
        assert state.waiting == len(mine)
    for person in sessions:
        mine = [one for one in present if one.session is person]
        assert waiters.of_session(person, 10_000) == mine
        assert waiters.count_of_session(person) == len(mine)
    assert sorted(waiters.some(10_000), key=id) == sorted(present, key=id)
    for owner in range(1, 41):
        assert waiters.of_owner(OWNER + owner, 100) == [one for one in present if one.owner == OWNER + owner]
    due = copy(waiters.deadlines).overdue(1 << 61, 10_000)
    assert sorted(due, key=id) == sorted(present, key=id)
    for wait in (1, 2, 255):
        times = [one.due_ns for one in due if one.wait_ms == wait * 1000]
        assert times == sorted(times)
