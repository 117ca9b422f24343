"""Client event logs become histories in which the checker finds violations."""

from pathlib import Path
from typing import Any

import msgspec
import pytest

from tests.processes.workload.record import ClientRecords, Line, Recorder, read_lines, read_records
from tests.sim.history import LOST
from tests.sim.world import S, Violation


class Events:
    """Builds one process's events, with times in seconds."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.lines: list[Line] = []

    def say(self, at: float, what: str, n: int = 1, **params: Any) -> None:
        self.lines.append(Line(what, _ns(at), n, **params))

    def holds(
        self,
        n: int,
        asked: float,
        granted: float,
        token: int,
        until: float,
        key: str = "seat",
        epoch: int = 0,
    ) -> None:
        """One acquire that is granted."""
        self.say(asked, "asked", n, key=key, wait=10, lease=5, epoch=epoch)
        self.say(granted, "granted", n, key=key, token=token, until=_ns(until), epoch=epoch, resources=(key,))

    def releases(self, n: int, at: float, held: bool | None, took: float = 0.1) -> None:
        self.say(at, "releasing", n)
        self.say(at + took, "released", n, held=held)


def _ns(at: float) -> int:
    return int(at * S)


def seen(*events: Events) -> ClientRecords:
    found = ClientRecords()
    for one in events:
        found.add(one.name, one.lines)
    found.finish()
    return found


def breaks(rule: str, *events: Events) -> None:
    with pytest.raises(Violation) as caught:
        seen(*events).history.check()
    assert caught.value.rule == rule


@pytest.fixture
def one() -> Events:
    return Events("c1-1")


@pytest.fixture
def other() -> Events:
    return Events("c2-1")


def test_sequential_holds_are_valid(one: Events, other: Events) -> None:
    one.holds(1, 1, 2, 100, 6)
    one.releases(1, 3, held=True)
    other.holds(1, 1.5, 3.2, 101, 7)
    other.releases(1, 4, held=True)
    found = seen(one, other)
    found.history.check()
    assert found.errors == []
    assert found.outcomes == {"acquire: granted": 2, "release: done": 2}
    assert found.owners == {(100, "seat"): "c1-1", (101, "seat"): "c2-1"}
    assert found.grants_ns == [_ns(2), _ns(3.2)]


def test_detects_two_holders(one: Events, other: Events) -> None:
    one.holds(1, 1, 2, 100, 6)
    other.holds(1, 1.5, 5.5, 101, 9)
    breaks("one holder", one, other)


def test_an_extension_that_was_answered_counts(one: Events, other: Events) -> None:
    one.holds(1, 1, 2, 100, 6)
    one.say(4, "extending", lease=5)
    one.say(4.1, "extended", held=True, until=_ns(9))
    other.holds(1, 1.5, 8, 101, 12)
    breaks("one holder", one, other)


def test_a_process_that_was_killed_holds_to_its_end(one: Events, other: Events) -> None:
    one.holds(1, 1, 2, 100, 6)
    one.say(3, "asked", 2, key="other", wait=5, lease=5)
    other.holds(1, 2, 6.5, 101, 9)
    found = seen(one, other)
    found.history.check()
    assert found.history.requests[1].answer == LOST
    assert found.outcomes["acquire: process killed"] == 1


def test_detects_falling_tokens(one: Events, other: Events) -> None:
    one.holds(1, 1, 2, 100, 3)
    other.holds(1, 4, 5, 99, 7)
    breaks("tokens rise", one, other)


def test_detects_a_lost_grant(one: Events) -> None:
    one.holds(1, 1, 2, 100, 6)
    one.releases(1, 3, held=False)
    breaks("N while held", one)


@pytest.mark.parametrize("changed", ["way", "time"])
def test_retried_release_may_find_nothing(one: Events, changed: str) -> None:
    one.holds(1, 1, 2, 100, 6)
    one.say(3, "releasing")
    if changed == "way":
        one.say(3.1, "released", held=False, epoch=1)
    else:
        one.say(4.6, "released", held=False)
    seen(one).history.check()


def test_a_release_that_failed_may_have_released(one: Events) -> None:
    one.holds(1, 1, 2, 100, 6)
    one.releases(1, 2.1, held=None, took=1)
    one.releases(1, 3.2, held=False)
    seen(one).history.check()


def test_detects_reordering(one: Events) -> None:
    one.holds(1, 1, 4, 101, 8)
    one.releases(1, 4.1, held=True)
    one.holds(2, 2, 3, 100, 3.5)
    breaks("first come, first served", one)


def overtaking(key: str, granted: float, *others: Events) -> ClientRecords:
    """One client asks at 11 s and is served at `granted`, after another that certainly asked later."""
    one, other = Events("one"), Events("other")
    one.holds(1, 11, granted, 202, 16, key=key)
    one.holds(2, 11.1, 11.2, 200, 16, key=f"{key}, proof that the first was read")
    other.holds(1, 11.3, granted - 0.2, 201, 16, key=key)
    other.releases(1, granted - 0.1, held=True)
    for events in one, other:
        events.lines = [msgspec.structs.replace(line, keys=(line.key,)) for line in events.lines]
    one.lines.sort(key=lambda line: line.at)
    return seen(one, other, *others)


def holder(key: str, until: float, released: float | None = None, held: bool | None = True) -> Events:
    events = Events("holder")
    events.holds(1, until - 5, until - 4.9, 100, until, key=key)
    if released is not None:
        events.releases(1, released, held)
    return events


def refused(key: str, asked: float, kind: str) -> Events:
    events = Events("refused")
    events.say(asked, "asked", key=key, wait=2, lease=5)
    events.say(asked + 2, "refused", kind=kind)
    return events


@pytest.mark.parametrize("key", ["seat", "seat-1"])
def test_another_client_may_pass_a_waiter_after_a_possible_expiry(key: str) -> None:
    overtaking(key, 13, holder(key, until=12)).check()
    overtaking(key, 13, holder(key, until=12, released=11.5, held=None)).check()
    overtaking(key, 13, refused(key, 7, "indeterminate")).check()


@pytest.mark.parametrize(
    ("granted", "others"),
    [
        pytest.param(13, lambda key: [], id="no holder"),
        pytest.param(13, lambda key: [holder(key, until=12, released=11.5)], id="released in time"),
        pytest.param(13, lambda key: [holder(key, until=15, released=12, held=None)], id="lease not over"),
        pytest.param(13, lambda key: [holder("another", until=12)], id="expiry of another key"),
        pytest.param(13, lambda key: [refused(key, 10, "indeterminate")], id="unseen lease not over"),
        pytest.param(11.8, lambda key: [holder(key, until=11.2)], id="too short a silence"),
    ],
)
@pytest.mark.parametrize("key", ["seat", "seat-1"])
def test_another_client_may_not_pass_a_waiter_otherwise(key: str, granted: float, others) -> None:
    with pytest.raises(Violation, match="first come, first served"):
        overtaking(key, granted, *others(key)).check()


def test_an_expiry_before_the_waiter_asked_excuses_nothing(one: Events) -> None:
    one.holds(1, 8, 9, 101, 13)
    one.releases(1, 12, held=True)
    with pytest.raises(Violation, match="first come, first served"):
        overtaking("seat", 13, holder("seat", until=8), one).check()


def test_order_is_unknown_across_epochs(one: Events) -> None:
    one.say(1, "asked", 1, key="seat", wait=10, lease=5, epoch=0)
    one.say(4, "granted", 1, key="seat", token=101, until=_ns(8), epoch=1)
    one.holds(2, 2, 3, 100, 3.5)
    seen(one).history.check()


def test_detects_an_early_timeout(one: Events) -> None:
    one.say(1, "asked", key="seat", wait=3, lease=5)
    one.say(2, "refused", kind="timeout")
    breaks("T too early", one)


def test_detects_a_failed_try_on_a_free_key(one: Events) -> None:
    one.say(100, "asked", key="seat", wait=0, lease=5)
    one.say(100.1, "refused", kind="timeout")
    breaks("T without a holder", one)


def test_detects_a_valid_holder_refused_as_stale(one: Events) -> None:
    one.holds(1, 1, 2, 100, 6)
    one.say(3, "stale", left=2.5)
    one.holds(2, 7, 8, 101, 9)
    one.say(10, "stale", 2, left=0.0)
    found = seen(one)
    assert len(found.errors) == 1
    assert "2.500 s left" in found.errors[0]
    assert found.outcomes["write refused as stale"] == 2


def test_detects_unexpected_errors(one: Events) -> None:
    one.say(1, "asked", key="seat", wait=3, lease=5)
    one.say(2, "refused", kind="protocol")
    one.say(3, "fault", kind="turn: it broke")
    assert len(seen(one).errors) == 2


def test_a_line_that_was_cut_off_is_left_out(tmp_path: Path) -> None:
    file = tmp_path / "c1-1.jsonl"
    record = Recorder(file)
    record.write("asked", n=1, key="seat", wait=3, lease=5)
    record.close()
    with file.open("ab") as lines:
        lines.write(msgspec.json.encode(Line("refused", 5, 1))[:-3])
    assert [line.what for line in read_lines(file)] == ["asked"]
    assert read_records([file]).outcomes == {"acquire: process killed": 1}


SET, SLOT = ("seat-1", "seat-2"), ("pool-3/0",)
WEIGHTED = ("pool-3/0", "pool-3/2")


def mixed(*grants, retried=False):
    """Check one client's calls, made in this order. Each has resources, a fencing token and a lease's start.

    A lease lasts 10 s. A string in place of the resources is a reader of that key.
    """
    client = Events("c1-1")
    for n, (resources, token, start) in enumerate(grants):
        method, keys = "lock_all", tuple(dict.fromkeys(name.partition("/")[0] for name in resources))
        if isinstance(resources, str):
            method, keys, resources = "reader", (resources,), ()
        client.say(n / 100, "asked", n, key=keys[0], keys=keys, method=method, wait=60, lease=10)
        if retried:
            client.say(0.5, "retried", n)
        client.say(start, "granted", n, resources=resources, token=token, until=_ns(start + 10))
    client.lines.sort(key=lambda line: line.at)
    seen(client).check()


def test_disjoint_shared_or_consecutive_holds_pass():
    mixed(
        (SET, 2, 1),
        (("seat-3",), 1, 2),
        (SLOT, 3, 3),
        (("pool-3/1",), 4, 4),
        (SET[::-1], 5, 20),
        (SLOT, 6, 21),
    )
    mixed((WEIGHTED, 1, 1), (("pool-3/1",), 2, 2))
    mixed((SET, 1, 1), ("seat-2", 2, 12), ("seat-2", 3, 11.5), (SET, 4, 23))


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (SET, ("seat-2",)),
        (SET, ("seat-3", "seat-2")),
        (SLOT, SLOT),
        (WEIGHTED, ("pool-3/2",)),
        (SET, "seat-2"),
        ("seat-2", SET),
    ],
)
@pytest.mark.parametrize(
    ("token", "start", "rule"), [(6, 2, "one holder|readers exclude"), (4, 20, "tokens rise")]
)
def test_conflicting_holds_fail(first, second, token, start, rule):
    with pytest.raises(Violation, match=rule):
        mixed((first, 5, 1), (second, token, start))


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (SET, ("seat-2",)),
        (("seat-2",), SET),
        (SLOT, ("pool-3/1",)),
        (WEIGHTED, ("pool-3/1",)),
        (SET, "seat-2"),
    ],
)
def test_a_later_call_may_overtake_only_a_retried_one(first, second):
    with pytest.raises(Violation, match="first come, first served"):
        mixed((first, 6, 20), (second, 5, 1))
    mixed((first, 6, 20), (second, 5, 1), retried=True)


def test_an_overdue_reply_is_no_reason_for_busy(one: Events) -> None:
    one.say(1, "asked", key="seat", wait=2, lease=5)
    one.say(3.5, "refused", kind="busy")
    breaks("B without a bound", one)
