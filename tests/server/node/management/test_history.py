"""The history of grants, the expiry log and the hottest keys, on whole nodes."""

import itertools
import json
import tracemalloc

import pytest

from tests.server.node.fake_shell import OWNER, VirtualCluster
from tests.server.node.management.scans import finish
from tests.support.history_entries import entries_of
from ticketing.common.units import MS, SECOND
from ticketing.operate.api_client.client import Reply
from ticketing.operate.api_client.history import merged_history
from ticketing.protocol import frames
from ticketing.server.history.database import HistoryDatabase
from ticketing.server.history.scan import Scan
from ticketing.server.locks.change import ChangeOwner
from ticketing.server.locks.manager.give_ups import EndedCalls
from ticketing.server.locks.table.record import Ended, GroupRecord, LockRecord
from ticketing.server.node.management import activity, recorder
from ticketing.server.node.management.activity import KeyTotals
from ticketing.server.node.management.history import Search, Stored

OWNERS = itertools.count(OWNER)


@pytest.fixture
def cluster():
    cluster = VirtualCluster(resume_ns=900 * SECOND)
    for machine in cluster.machines:
        machine.database = HistoryDatabase(":memory:")
        machine.start().history.record()
    cluster.settle()
    cluster.cover_all_leases()
    yield cluster
    for machine in cluster.machines:
        machine.database.close()


def acquire(cluster, client, key, lease=60):
    return cluster.request(client, frames.encode_q(0, lease, next(OWNERS), key), b"G")[1]


def cycle(cluster, client, key):
    token = acquire(cluster, client, key)
    cluster.request(client, frames.encode_release(token, key), b"R")
    return token


def write(machine, node=None):
    for batch in (node or machine.up).history.take():
        machine.database.write(batch)


def answer(machine, key=b"", **filters):
    write(machine)
    search, queries = Search(key, **filters), machine.up.history
    scan = Scan(machine.database, search)
    while scan.step(machine.database):
        pass
    stored = Stored(scan.rows, machine.database.coverage(search, 0, None))
    return queries.events(search, finish(queries.running(search)), stored)


def history(machine, key=b"", **filters):
    return answer(machine, key, **filters)["events"]


def merged(cluster):
    return merged_history([Reply("", "", answer(machine)) for machine in cluster.machines], 100)


def now_ms(cluster):
    return cluster.machines[0].wall_ns() // MS


def test_history_tells_each_end_apart_and_survives_the_leader(cluster):
    leader = cluster.leader
    client = cluster.connect(leader)
    began_ms = leader.wall_ns() // MS
    first = cycle(cluster, client, b"k")
    acquire(cluster, client, b"k", lease=1)
    third = cluster.request(client, frames.encode_q(9, 60, next(OWNERS), b"k"), b"G")[1]
    revoke = {"command_id": "id", "who": "kim", "why": "stuck", "done": lambda _result: None}
    leader.call(lambda: leader.up.operations.revoke(b"k", third, **revoke))
    cluster.world.run(SECOND)
    acquire(cluster, client, b"k")
    cycle(cluster, client, b"other")
    leader.kill()
    cluster.settle()
    cluster.world.run(600 * MS)
    events = history(cluster.leader, b"k")[::-1]
    assert [(event["what"], int(event["token"]) - first) for event in events] == [
        *(("granted", 0), ("released", 0), ("granted", 1), ("expired", 1)),
        *(("granted", 2), ("revoked", 2), ("granted", 3)),
    ]
    expired, revoked = events[3], events[5]
    assert expired["time_ms"] - began_ms == pytest.approx(1_000, abs=100)
    assert expired["held_ms"] == pytest.approx(1_000, abs=100)
    assert (revoked["who"], revoked["why"]) == ("kim", "stuck")
    assert [event["what"] for event in history(cluster.leader, kinds=("expired", "revoked"))] == [
        "revoked",
        "expired",
    ]
    assert [event["key"] for event in history(cluster.leader, limit=3)] == ["other", "other", "k"]
    assert {event["key"] for event in history(cluster.followers[0], prefix=b"o")} == {"other"}


def test_follower_that_stalled_reports_the_leaders_times(cluster):
    stalled, client = cluster.followers[0], cluster.connect(cluster.leader)
    stalled.pause()
    for _ in range(3):
        cycle(cluster, client, b"k")
    cluster.world.run(2 * SECOND)
    stalled.resume()
    cluster.world.run(200 * MS)
    assert history(stalled, b"k") == history(cluster.leader, b"k")
    assert history(stalled, b"k", until_ms=now_ms(cluster) - 1_000) == history(stalled, b"k")


def test_clock_that_steps_back_shows_no_overlap(cluster):
    client = cluster.connect(cluster.leader)
    cycle(cluster, client, b"k")
    cluster.leader.wall_offset_ns -= 100 * MS
    cycle(cluster, client, b"k")
    times = [event["time_ms"] for event in history(cluster.leader, b"k")]
    assert (len(times), times) == (4, sorted(times, reverse=True))


def test_a_busy_key_shows_what_happened_a_while_ago(cluster):
    client = cluster.connect(cluster.leader)
    ended = cycle(cluster, client, b"k")
    running = acquire(cluster, client, b"k")
    cluster.world.run(10 * SECOND)
    cluster.request(client, frames.encode_release(running, b"k"), b"R")
    for _ in range(100):
        cycle(cluster, client, b"k")
    acquire(cluster, client, b"k")
    events = history(cluster.leader, b"k", limit=3, until_ms=now_ms(cluster) - 8_000)
    assert [(event["what"], int(event["token"])) for event in events] == [
        ("granted", running),
        ("released", ended),
        ("granted", ended),
    ]


def test_a_period_shows_the_grant_that_spans_it(cluster):
    client = cluster.connect(cluster.leader)
    cycle(cluster, client, b"k")
    token, began_ms = acquire(cluster, client, b"k"), now_ms(cluster)
    cluster.world.run(3 * SECOND)
    period = {"since_ms": began_ms + 1_000, "until_ms": began_ms + 2_000}
    while_held = history(cluster.leader, b"k", **period)
    cluster.request(client, frames.encode_release(token, b"k"), b"R")
    cycle(cluster, client, b"k")
    assert [(event["what"], event["token"]) for event in while_held] == [("granted", str(token))]
    (end,) = history(cluster.leader, b"k", token=token, kinds=("released",))
    expected = [while_held[0] | {"ended_ms": end["time_ms"], "outcome": "released"}]
    assert history(cluster.leader, b"k", **period) == history(cluster.leader, **period) == expected


def test_an_idle_leader_records_that_nothing_has_happened(cluster):
    cycle(cluster, cluster.connect(cluster.leader), b"k")
    write(cluster.leader)
    quiet_from_ms = now_ms(cluster)
    for _ in range(3):
        cluster.world.run(recorder.REFRESH_NS // 2)
        write(cluster.leader)
    assert cluster.leader.database.recorded_period()[1] > quiet_from_ms + 10_000


def test_permits_are_listed_in_the_order_of_their_ends(cluster):
    client = cluster.connect(cluster.leader)
    for lease in (2, 1, 1):
        client.send(frames.encode_w(5, lease, next(OWNERS), [b"pool"], 3, 0, 0))
    cluster.world.run(3 * SECOND)
    (last,) = history(cluster.leader, b"pool", limit=1)
    assert (last["what"], last["slot"], last["lease_s"]) == ("expired", 0, 2)


def test_clean_restart_leaves_no_gap(cluster):
    client, machine = cluster.connect(cluster.leader), cluster.followers[0]
    cycle(cluster, client, b"before")
    cluster.world.run(2 * SECOND)
    stopping = machine.up
    machine.call(stopping.begin_stop)
    cluster.world.until(lambda: machine.node is None)
    write(machine, stopping)
    cycle(cluster, client, b"meanwhile")
    machine.start().history.record()
    cluster.world.run(2 * SECOND)
    assert (history(machine), answer(machine)["gaps"]) == (history(cluster.leader), [])


def test_crashed_node_reports_its_gap_and_the_others_fill_it(cluster):
    client, machine = cluster.connect(cluster.leader), cluster.followers[0]
    write(machine)
    machine.kill()
    cycle(cluster, client, b"missed")
    missed_ms = now_ms(cluster)
    machine.start().history.record()
    cluster.world.run(5 * SECOND)
    assert history(machine) == []
    assert any(gap["from_ms"] < missed_ms < gap["to_ms"] for gap in answer(machine)["gaps"])
    assert (len(merged(cluster)["events"]), merged(cluster)["gaps"]) == (2, [])


@pytest.mark.costly
def test_holder_at_a_crash_of_all_nodes_is_known_before_any_recovery(cluster):
    token = acquire(cluster, cluster.connect(cluster.leader), b"nightly")
    for machine in cluster.machines:
        cluster.world.run(100 * MS)
        write(machine)
    cluster.world.run(recorder.REFRESH_NS)
    for machine in cluster.machines:
        write(machine)
        machine.kill()
    machine.start().history.record()
    found = answer(machine, since_ms=now_ms(cluster) - 1_000)
    assert ([event["token"] for event in found["events"]], found["stale"]) == ([str(token)], True)


def test_mass_expiry_logs_ten_keys_and_counts_the_rest(cluster):
    leader = cluster.leader
    client = cluster.connect(leader)
    client.send(b"".join(frames.encode_q(0, 1, next(OWNERS), b"k%d" % number) for number in range(50)))
    cluster.world.run(3 * SECOND)
    logged = [fields for _, event, fields in leader.lines if event == "lease expired"]
    assert [fields["key"] for fields in logged] == [f"k{number}" for number in range(10)]
    assert [fields["count"] for _, event, fields in leader.lines if event == "leases expired"] == [40]
    assert sum(event.get("what") == "expired" for event in leader.up.events.read(0, 999).events) == 10
    assert len(history(leader, kinds=("expired",))) == 50


@pytest.mark.costly
def test_hot_keys_rank_by_grants_waits_and_timeouts_and_then_cool_down(cluster):
    leader = cluster.leader
    client = cluster.connect(leader)
    for _ in range(5):
        cycle(cluster, client, b"brief")
    acquire(cluster, client, b"slow", lease=2)
    cluster.request(client, frames.encode_q(9, 200, next(OWNERS), b"slow"), b"G")
    acquire(cluster, client, b"stuck", lease=200)
    for wait in (0, 0, 1):
        cluster.request(client, frames.encode_q(wait, 9, next(OWNERS), b"stuck"), b"T")
    cluster.request(client, frames.encode_q(999, 9, next(OWNERS), b"refusing"), b"B")

    def hottest(order):
        return leader.up.history.hot(order, b"", 1, None)["keys"]

    assert [(row["key"], row["grants"]) for row in hottest("grants")] == [("brief", 5)]
    assert [(row["key"], round(row["wait_ms"], -3)) for row in hottest("wait")] == [("slow", 2_000)]
    assert [(row["key"], row["timeouts"], row["wait_ms"]) for row in hottest("timeouts")] == [
        ("stuck", 3, 1_000)
    ]
    assert [(row["key"], row["refusals"]) for row in hottest("refusals")] == [("refusing", 1)]
    cluster.world.run(61 * SECOND)
    assert hottest("grants") == []


def churn(machine, count):
    """Grant and release straight in one node's table, which is much cheaper than requests."""
    table, wall_ms = machine.up.state.table, machine.wall_ns() // MS
    for _ in range(count):
        (token,) = table.apply([ChangeOwner(b"hot", 0, OWNER, 9, wall_ms=wall_ms)], 0)
        table.apply([ChangeOwner(b"hot", token, wall_ms=wall_ms)], 0)


def test_each_batch_has_the_whole_queue_although_each_grant_needs_two_entries(cluster, monkeypatch):
    monkeypatch.setattr(recorder, "QUEUE_BYTES", 2_400 * (recorder.GRANT_BYTES + 4))
    node, held = cluster.followers[0].up, {}
    node.history.take()
    for _ in range(4):
        keys = [b"%d" % number for number in range(2_400)]
        changes = [ChangeOwner(key, held.get(key, 0), OWNER, 9) for key in keys]
        ends, held = len(held), dict(zip(keys, node.state.table.apply(changes, 0), strict=True))
        cluster.world.run(SECOND)
        (batch,) = node.history.take()
        ended = sum(entry.outcome != recorder.HELD for entry in entries_of(batch))
        assert (ended, len(set(batch.running)), batch.dropped_from_ms) == (ends, 2_400, None)


@pytest.mark.parametrize("note", ["", "x" * 256, "x" * 252 + "🎫"], ids=["short", "long", "wide"])
@pytest.mark.parametrize("keys", [1, 16])
@pytest.mark.parametrize("drafts", [0, 64], ids=["records", "drafts"])
def test_full_queue_takes_at_most_its_bytes(cluster, monkeypatch, keys, note, drafts):
    monkeypatch.setattr(recorder, "EARLY_DRAFTS_MAX", drafts)
    monkeypatch.setattr(recorder, "QUEUE_BYTES", 200_000)
    node = cluster.followers[0].up
    node.history.take()
    queue = node.history._activity.recorder
    tracemalloc.start()
    try:
        for token in range(1 << 50, (1 << 50) + 600):
            names = [b"%0128d" % (token + each) for each in range(keys)]
            kind, label = LockRecord if keys == 1 else GroupRecord, f"shop {token}\r{note}"
            held = kind(names[0], token, 0, OWNER + token, label, 30, token + 1, token + 2)
            if keys > 1:
                held.keys = tuple(names)
            queue.add([Ended(held, token + 3, token + 4, token + 5, expired=False, by="")], {})
        used, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    (batch,) = node.history.take()
    assert (used / recorder.QUEUE_BYTES < 1.1, batch.dropped_from_ms is None) == (True, False), used
    # The estimate is that of the records, which take more than their rows in a draft.
    assert drafts or used / recorder.QUEUE_BYTES > 0.6


def test_full_queue_drops_all_but_revocations_and_records_the_gap(cluster, monkeypatch):
    monkeypatch.setattr(recorder, "QUEUE_BYTES", 10 * recorder.GRANT_BYTES)
    leader = cluster.leader
    token = acquire(cluster, cluster.connect(leader), b"stuck")
    write(leader)
    rush_ms = now_ms(cluster)
    churn(leader, 50)
    revoke = {"command_id": "id", "who": "kim", "why": "stuck", "done": lambda _result: None}
    leader.call(lambda: leader.up.operations.revoke(b"stuck", token, **revoke))
    cluster.world.run(SECOND)
    found = answer(leader, kinds=("released", "revoked"))
    assert [event["key"] for event in found["events"]] == ["stuck"] + 10 * ["hot"]
    ((from_ms, to_ms, why),) = (gap.values() for gap in found["gaps"])
    assert (why, from_ms <= rush_ms < to_ms) == ("sampled", True)
    cluster.world.run(SECOND)
    churn(leader, 10)
    later = answer(leader, since_ms=to_ms + 1)
    assert (len(later["events"]), later["gaps"]) == (20, [])


@pytest.mark.costly
def test_grant_without_an_end_counts_as_held_until_the_next_gap(cluster):
    leader = cluster.leader
    token = acquire(cluster, cluster.connect(leader), b"nightly")
    for _ in range(8):
        cluster.world.run(SECOND)
        write(leader)
    crashed_ms = now_ms(cluster)
    leader.kill()
    cluster.settle()
    cluster.request(cluster.connect(cluster.leader), frames.encode_release(token, b"nightly"), b"R")
    released_ms = now_ms(cluster)
    leader.start().history.record()

    def holders(moment_ms):
        return [
            int(event["token"])
            for event in history(leader, b"nightly", since_ms=moment_ms, until_ms=moment_ms)
        ]

    for _ in ("before it rejoins", "with the gap recorded"):
        assert (holders(crashed_ms - 4_000), holders(released_ms)) == ([token], [])
        cluster.world.run(5 * SECOND)
        cycle(cluster, cluster.connect(cluster.leader), b"other")
        cluster.world.run(SECOND)
    assert holders(released_ms + 8_000) == []


def test_totals_stay_bounded_and_keep_the_busiest_key():
    totals = KeyTotals()
    for number in range(20_000):
        totals.count([b"%d" % number, b"%d" % (number % 7 * 3)])
    assert len(totals.totals()) <= activity.HOT_KEYS_MAX
    assert {key for key, _ in totals.totals().most_common(7)} == {b"%d" % (3 * number) for number in range(7)}


def want_permit(client, wait):
    client.send(frames.encode_w(wait, 60, next(OWNERS), [b"staging"], 1, 1, 1, None))


def test_every_node_records_waits_and_limits_and_the_leader_who_gave_up(cluster):
    client = cluster.connect(cluster.leader)
    first = cluster.request(client, frames.encode_w(0, 60, OWNER, [b"staging"], 1, 1, 1, None), b"P")[1]
    asked_ms = now_ms(cluster)
    want_permit(client, 1)
    want_permit(client, 9)
    cluster.world.run(3 * SECOND)
    client.send(frames.encode_release(first, b"staging"))
    cluster.world.run(SECOND)
    for machine in cluster.machines:
        batches = machine.up.history.take()
        rows = {row.token: row for entry in entries_of(*batches) for row in recorder.rows_of(entry)}
        assert [(row.limit, round(row.waited_ms, -2)) for _, row in sorted(rows.items())] == [
            (1, 0),
            (1, 3_000),
        ]
        gave_up = [call for batch in batches for call in batch.gave_up]
        assert [(call.keys, call.limit, call.cancelled, call.waited_ms, call.calls) for call in gave_up] == (
            [(b"staging", 1, False, 1_000, 1)] if machine is cluster.leader else []
        )
        assert all(abs(call.ended_ms - asked_ms - 1_000) < 50 for call in gave_up)


def test_every_node_records_weights_and_slots_and_the_leader_the_weight_that_gave_up(cluster):
    client = cluster.connect(cluster.leader)

    def ask(weight, wait=0):
        return frames.encode_w(wait, 60, next(OWNERS), [b"gpu"], 8, 1, 1, frames.Options(weight=weight))

    pair = cluster.request(client, ask(2), b"Y")[1]
    cluster.request(client, ask(1), b"P")
    cluster.request(client, frames.encode_release(pair, b"gpu"), b"R")
    cluster.request(client, ask(3), b"Y")
    client.send(ask(5, wait=1))
    cluster.world.run(2 * SECOND)
    for machine in cluster.machines:
        events = history(machine, b"gpu", kinds=("granted",))
        found = [(each["slot"], each["weight"], each["slot_ranges"]) for each in events]
        assert found == [(0, 3, "0-1,3"), (2, 1, None), (0, 2, "0-1")]
        grants = json.loads(bytes(machine.database.grants(Search(), 0)["grants"]))
        assert [(each["slot"], each["weight"], each["slot_ranges"]) for each in grants] == found[::-1]
        assert [use[-1] for use in json.loads(bytes(machine.database.usage(Search(), 0)["uses"]))] == [
            2,
            1,
            3,
        ]
    calls = cluster.leader.database.gave_up(Search(kinds=("timed_out",)), None, reverse=False)["events"]
    assert [call.weight for call in calls] == [5]


def test_calls_that_gave_up_take_no_room_from_the_grants_and_leave_no_gap(cluster, monkeypatch):
    monkeypatch.setattr(recorder, "QUEUE_BYTES", 5 * recorder.GRANT_BYTES)
    monkeypatch.setattr(recorder, "GAVE_UP_BYTES", 10 * recorder.GRANT_BYTES)
    client = cluster.connect(cluster.leader)
    for _ in range(50):
        want_permit(client, 1)
    cluster.world.run(2 * SECOND)
    cycle(cluster, client, b"seat")
    (batch,) = cluster.leader.up.history.take()
    ended = sum(entry.outcome != recorder.HELD for entry in entries_of(batch))
    assert (len(batch.gave_up), ended, batch.dropped_from_ms) == (10, 1, None)


def test_a_retry_loop_at_its_quota_gets_one_row_in_each_batch(cluster):
    def refusals(*labels):
        rows = [EndedCalls((b"gpu",), label, 8, False, 1, True) for label in labels]
        for row in rows:
            row.calls = 2
        queries._activity.recorder.add_give_ups(rows, 1)

    queries = cluster.leader.up.history
    for _ in range(2):
        refusals("a", "b", "a")
        refusals("a")
        found = [(call.label, call.calls, call.refused) for batch in queries.take() for call in batch.gave_up]
        assert found == [("a", 6, True), ("b", 2, True)]
