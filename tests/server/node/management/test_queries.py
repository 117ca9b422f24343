"""Admin queries on whole nodes."""

from collections.abc import Callable
from typing import Any

import pytest

from tests.server.node.fake_shell import OWNER, START_WALL_NS, Machine, VirtualCluster, formed
from tests.server.node.management.scans import finish
from ticketing.common.units import MS, SECOND
from ticketing.protocol import frames
from ticketing.server.node.errors import CannotError
from ticketing.server.node.management.lock_search import Selection
from ticketing.server.node.management.status import as_json


def hold(cluster: VirtualCluster, keys: list[bytes], lease: int = 60) -> None:
    client = cluster.connect(cluster.leader)
    client.send(
        frames.encode_hello(b"shop")
        + b"".join(frames.encode_q(9, lease, OWNER + n, key) for n, key in enumerate(keys))
    )
    cluster.world.run(200 * MS)
    assert len(client.replies_with(frames.GRANTED_WAITED)) == len(keys)


def listed(machine: Machine, prefix: str = "", after: str = "", limit: int = 100) -> dict[str, Any]:
    return as_json(finish(machine.up.reports.keys(Selection(prefix.encode()), after.encode(), limit)))


def ordered(reports, order, prefix, limit, matches=None):
    return as_json(finish(reports.first(order, Selection(prefix, matches), limit)))


def keys_of(response: dict[str, Any]) -> list[str]:
    return [lock["key"] for lock in response["locks"]]


def test_every_node_lists_a_held_lock() -> None:
    cluster = formed()
    hold(cluster, ["좌석/1".encode()])
    cluster.world.run(5 * SECOND)
    for machine in cluster.machines:
        (lock,) = listed(machine)["locks"]
        leads = machine is cluster.leader
        assert lock["key"] == "좌석/1"
        assert lock["token"].isdigit()
        assert lock["owner"] == str(OWNER)
        assert lock["name"] == "shop"
        assert lock["lease_s"] == 60
        assert 54_000 < lock["lease_left_ms"] < 55_000
        assert abs(lock["granted_at_ms"] - (START_WALL_NS + cluster.world.now_ns) // MS) < 6_000
        assert lock["renewal"] == 0
        assert lock["waiting"] == (0 if leads else None)


def test_pages_cover_each_matching_key_once() -> None:
    cluster = formed()
    hold(cluster, [b"a%02d" % n for n in range(25)] + [b"b"])
    pages: list[list[str]] = []
    after = ""
    while True:
        response = listed(cluster.leader, "a", after, 10)
        pages.append(keys_of(response))
        if response["next"] is None:
            break
        after = response["next"]
    assert [len(page) for page in pages] == [10, 10, 5]
    assert [key for page in pages for key in page] == [f"a{n:02}" for n in range(25)]


def test_listing_restarts_after_a_snapshot(monkeypatch) -> None:
    monkeypatch.setattr("ticketing.server.node.management.lock_search.SLICE", 1)
    cluster = formed()
    hold(cluster, [b"k", b"l"])
    node = cluster.leader.up
    listing = node.reports.keys(Selection(), b"", 10)
    next(listing)
    assert node.state is not None
    old = node.state.table
    node.state.table = cluster.followers[0].up.state.table  # type: ignore[union-attr]
    old.dismantle(10)
    assert keys_of(as_json(finish(listing))) == ["k", "l"]
    assert old.held.cursors == node.state.table.held.cursors == []


def test_first_page_in_each_order() -> None:
    cluster = formed()
    hold(cluster, [b"old"], lease=90)
    hold(cluster, [b"new"], lease=30)
    client = cluster.connect(cluster.leader)
    client.send(frames.encode_q(99, 9, OWNER + 50, b"new"))
    cluster.world.run(100 * MS)
    reports = cluster.leader.up.reports
    assert keys_of(ordered(reports, "age", b"", 10)) == ["old", "new"]
    assert keys_of(ordered(reports, "lease_left", b"", 10)) == ["new", "old"]
    assert keys_of(ordered(reports, "lease_left", b"o", 10)) == ["old"]
    assert keys_of(ordered(reports, "age", b"", 1, lambda key: b"ew" in key)) == ["new"]
    assert keys_of(ordered(reports, "age", b"", 1)) == ["old"]
    (lock,) = ordered(reports, "queue", b"", 10)["locks"]
    assert (lock["key"], lock["waiting"]) == ("new", 1)
    assert ordered(reports, "queue", b"old", 10)["locks"] == []


def test_key_detail_has_holder_and_queue() -> None:
    cluster = formed()
    hold(cluster, [b"k"])
    client = cluster.connect(cluster.leader, "10.0.0.7")
    for n in range(1, 6):
        client.send(frames.encode_q(99, 20 + n, OWNER + 10 + n, b"k"))
        cluster.world.run(10 * MS)
    cluster.world.run(2 * SECOND)
    reports = cluster.leader.up.reports
    first = reports.key(b"k", None, 3)
    assert first["lock"]["remotes"] == ["10.0.0.9:4000"]
    assert first["lock"]["waiting"] == first["waiting"] == 5
    assert [waiter["lease_s"] for waiter in first["waiters"]] == [21, 22, 23]
    assert first["waiters"][0]["remote"].startswith("10.0.0.7")
    assert 1_900 < first["waiters"][0]["waited_ms"] < 2_200
    assert 96_000 < first["waiters"][0]["wait_left_ms"] < 97_500
    read_ns, _, owner = first["next"].partition(".")
    rest = reports.key(b"k", (int(read_ns), int(owner)), 3)
    assert [waiter["lease_s"] for waiter in rest["waiters"]] == [24, 25]
    assert rest["next"] is None


def test_unused_key_has_an_empty_detail() -> None:
    cluster = formed()
    assert cluster.leader.up.reports.key(b"free", None, 3) == {
        "permits_by_token": [],
        "blocked_by": None,
        "lock": None,
        "waiters": [],
        "waiting": 0,
        "next": None,
        "permits": [],
    }


def test_follower_redirects_leader_queries() -> None:
    cluster = formed()
    reports = cluster.followers[0].up.reports
    queries: tuple[Callable[[], object], ...] = (
        lambda: reports.key(b"k", None, 3),
        lambda: ordered(reports, "queue", b"", 3),
        reports.members,
    )
    for query in queries:
        with pytest.raises(CannotError) as refused:
            query()
        assert refused.value.code == "not_leader"
        assert refused.value.node is not None
        assert refused.value.node["admin"] == cluster.leader.spec.admin


def test_queries_fail_without_a_leader_or_membership() -> None:
    cluster = formed()
    follower = cluster.followers[0]
    for machine in cluster.machines:
        if machine is not follower:
            machine.kill()
    cluster.world.run(5 * SECOND)
    with pytest.raises(CannotError) as refused:
        follower.up.reports.members()
    assert refused.value.code == "no_leader"
    lone = VirtualCluster()
    lone.machines[0].start()
    lone.world.run(SECOND)
    with pytest.raises(CannotError, check=lambda error: error.code == "no_leader"):
        listed(lone.machines[0])


def test_members_include_running_changes() -> None:
    cluster = formed()
    leader, lost = cluster.leader, cluster.followers[0]
    response = leader.up.reports.members()
    assert [member["role"] for member in response["members"]] == ["voter"] * 3
    assert response["changes"] == []
    assert response["highest_node_id"] == "3"
    lost.kill()
    cluster.world.run(3 * SECOND)
    lost.start()
    seen: list[dict[str, Any]] = []

    def learning() -> bool:
        seen[:] = leader.up.reports.members()["changes"]
        return bool(seen) and seen[0]["learner"] is not None and seen[0]["since_ms"] is not None

    cluster.world.until(learning)
    (change,) = seen
    assert change["place"] == lost.spec.name
    assert change["learner"]["node_id"] == "4"
    assert change["operator"] is False


def test_clock_report_includes_peer_verdicts() -> None:
    cluster = formed()
    cluster.world.run(3 * SECOND)
    follower = cluster.followers[0]
    response = follower.up.reports.clock()
    assert response["gate"] == "open"
    own, *others = response["nodes"]
    assert own["place"] == follower.spec.name
    assert len(own["peers"]) == 2
    assert [(node["inside"], node["peers"]) for node in others] == [(True, None)] * 2


def test_standalone_node_responds_to_queries() -> None:
    cluster = formed(1)
    hold(cluster, [b"k"])
    reports = cluster.leader.up.reports
    assert keys_of(listed(cluster.leader)) == ["k"]
    assert len(reports.members()["members"]) == 1
    assert reports.clock()["gate"] == "open"


def test_lists_include_holder_address_and_longest_wait() -> None:
    cluster = formed()
    hold(cluster, [b"a"])
    waiter = cluster.connect(cluster.leader)
    waiter.send(frames.encode_q(30, 60, OWNER + 100, b"a"))
    cluster.world.run(2 * SECOND)
    for order in ("queue", "age", "lease_left"):
        (lock,) = ordered(cluster.leader.up.reports, order, b"", 10)["locks"]
        assert 1_800 <= lock["longest_wait_ms"] <= 2_000
        assert lock["remote"] in cluster.leader.up.reports.key(b"a", None, 1)["lock"]["remotes"]


def test_leader_reports_the_wait_histogram() -> None:
    cluster = formed()
    hold(cluster, [b"a", b"b", b"c"])
    waits = cluster.leader.up.status().locks.waits
    assert len(waits.counts) == len(waits.bounds_ms) + 1
    assert sum(waits.counts) == 3


def test_leader_serves_is_false_during_an_election() -> None:
    cluster = formed()
    assert [machine.up.status().leader_serves for machine in cluster.machines] == [True] * 3
    followers = cluster.followers
    cluster.leader.kill()
    cluster.world.run(50 * MS)
    assert [machine.up.status().leader_serves for machine in followers] == [False] * 2


def test_a_standalone_node_serves_only_once_its_domain_is_recorded() -> None:
    cluster = VirtualCluster(1)
    cluster.start()
    assert cluster.machines[0].up.status().leader_serves is False
    cluster.settle()
    assert cluster.machines[0].up.status().leader_serves is True


def test_weights_count_as_permits():
    cluster = formed()
    client, node = cluster.connect(cluster.leader), cluster.leader.up
    for number, weight in enumerate((3, 1, 6)):
        client.send(
            frames.encode_w(99, 60, OWNER + number, (b"gpu",), 8, 0, 0, frames.Options(weight=weight))
        )
        cluster.world.run(20 * MS)
    detail = node.reports.key(b"gpu", None, 10)
    fields = ("slot", "slot_ranges", "weight", "holders", "in_use")
    assert [[permit[field] for field in fields] for permit in detail["permits"]] == [
        [0, "0-2", 3, 2, 4],
        [3, None, 1, 2, 4],
    ]
    assert [waiter["weight"] for waiter in detail["waiters"]] == [6]
    assert [share["permits"] for share in detail["permits_by_token"]] == [4]
    locks = node.status().locks
    assert (locks.held, locks.key_sets, locks.permits) == (2, 0, 4)


def test_sets_and_permits_are_listed_shown_and_revoked():
    cluster = formed()
    client, node = cluster.connect(cluster.leader), cluster.leader.up
    requests = [((b"a", b"b"), 0), ((b"b", b"c"), 0), *[((b"pool",), 2)] * 3]
    for number, (keys, limit) in enumerate(requests):
        client.send(frames.encode_w(99, 60, OWNER + number, keys, limit, 0, 0))
        cluster.world.run(20 * MS)
    rows = ordered(node.reports, "age", b"", 10)["locks"]
    assert [(row["key"], row["keys"], row["slot"], row["in_use"], row["waiting"]) for row in rows] == [
        ("a", ["a", "b"], None, None, 0),
        ("b", ["a", "b"], None, None, 1),
        ("pool", [], 0, 2, 1),
        ("pool", [], 1, 2, 1),
    ]
    assert keys_of(listed(cluster.leader, "b")) == ["b"]
    assert keys_of(listed(cluster.leader, "pool")) == ["pool", "pool"]
    assert node.reports.key(b"b", None, 10)["waiters"][0]["keys"] == ["b", "c"]
    assert [permit["slot"] for permit in node.reports.key(b"pool", None, 10)["permits"]] == [0, 1]
    locks = node.status().locks
    assert (locks.key_sets, locks.semaphores, locks.permits) == (1, 1, 2)

    results = []
    for row in rows[1:3]:
        key = row["key"]
        node.operations.revoke(
            key.encode(), int(row["token"]), command_id=key, who="", why="", done=results.append
        )
    cluster.leader.end_iteration()
    cluster.world.run(100 * MS)
    assert [result["revoked"] for result in results] == [True, True]
    assert sorted(keys_of(ordered(node.reports, "age", b"", 10))) == ["b", "c", "pool", "pool"]


def test_free_key_names_the_key_that_blocks_its_waiting_set() -> None:
    cluster = formed()
    hold(cluster, [b"a"])
    cluster.connect(cluster.leader).send(frames.encode_w(255, 5, OWNER + 9, [b"a", b"b"], 0, 0, 0))
    cluster.world.run(100 * MS)
    reports = cluster.leader.up.reports
    rows = ordered(reports, "queue", b"", 9)["locks"]
    assert [(row["key"], row["blocked_by"]) for row in rows] == [("a", None), ("b", "a")]
    detail = reports.key(b"b", None, 9)
    assert (detail["lock"], detail["blocked_by"], detail["waiters"][0]["renews"]) == (None, "a", True)


def test_filter_can_match_holders() -> None:
    cluster = formed()
    hold(cluster, [b"a"])
    reports = cluster.leader.up.reports
    for text, expected in ((b"sho", ["a"]), (b"a", ["a"]), (b"x", [])):
        matches = reports.search.or_holder(lambda name, text=text: text in name)
        assert keys_of(ordered(reports, "age", b"", 9, matches)) == expected


def test_listing_by_holder_drops_a_key_that_is_handed_over_meanwhile(monkeypatch) -> None:
    monkeypatch.setattr("ticketing.server.node.management.lock_search.SLICE", 1)
    cluster = formed()
    hold(cluster, [b"passes"], lease=1)
    hold(cluster, [b"stays"])
    scan = cluster.leader.up.reports.keys(Selection(holder="shop"), b"", 10)
    next(scan)
    cluster.request(cluster.connect(cluster.leader), frames.encode_q(9, 9, OWNER + 9, b"passes"), b"G")
    assert keys_of(as_json(finish(scan))) == ["stays"]
