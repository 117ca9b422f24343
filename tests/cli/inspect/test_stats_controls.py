"""`locks stats` for keys with pools, pauses and quotas. The period is the 100 seconds after `T0`."""

import json

import pytest

from tests.cli.inspect.usage import PERIOD, T0, rows, use
from tests.support.fake_admin import error


def at(seconds):
    return T0 + 1_000 * seconds


def change(seconds, code, key="staging", **facts):
    return {"time_ms": at(seconds), "number": 1, "code": code, "key": key, **facts}


def resized(seconds, before, after, code="pool_set", since_s=-900, **facts):
    """`before` and `after` are a limit and the slots in service."""
    previous = {
        "previous_limit": before[0],
        "previous_in_service": before[1],
        "previous_since_ms": at(since_s),
    }
    return change(seconds, code, limit=after[0], in_service=after[1], **previous, **facts)


def pool(limit, disabled=(), since_s=-900, **more):
    return {"name": "staging", "limit": limit, "disabled": disabled, "since_ms": at(since_s), **more}


@pytest.fixture
def record(fake_admin):
    def record(uses, changes=(), calls=(), kept_s=-100, seen_s=200, **state):
        state |= {"time_ms": at(200), "since_ms": at(seen_s), "version": ["1", "1", "1"]}
        fake_admin.on("GET", "/v1/history/usage", {"uses": uses, "since_ms": at(-100)})
        fake_admin.on(
            "GET", "/v1/history/controls", {"changes": changes, "state": state, "since_ms": at(kept_s)}
        )
        fake_admin.on("GET", "/v1/history/gave-up", {"events": []})
        fake_admin.on("GET", "/v1/history/gave-up", {"events": calls}, "node-1")

    return record


def stats(run_cli, *options):
    return run_cli("locks", "stats", "staging", *PERIOD, *options)


def figures(run_cli, *names, options=()):
    (row,) = rows(run_cli, "staging", *options)
    return [row[name] for name in names]


@pytest.mark.parametrize(("key", "prefix"), [("staging", False), ("stag", True)])
def test_a_pause_counts_as_neither_waiting_nor_idle_time(record, run_cli, key, prefix):
    pause = [
        change(10, "pause_began", key, prefix=prefix),
        change(60, "pause_lifted", key, prefix=prefix, previous_since_ms=at(10)),
        change(0, "pause_began", "other"),
    ]
    record([use(1, 0, 20, 0), use(2, 60, 70, 55_000), use(3, 70, 80, 30_000)], pause)
    names = "wait_total_ms", "paused_ms", "full_share", "mean_in_use", "hold_total_ms"
    assert figures(run_cli, *names) == [5_000 + 10_000, 50_000, 0.6, 0.6, 40_000]
    assert [row["wait_total_ms"] for row in rows(run_cli, "--by", "token")] == [15_000]
    assert "was paused for 50" in stats(run_cli)[2]
    same = figures(run_cli, "estimate_wait_total_ms", "estimate_full_share", options=("--what-if-limit", "1"))
    assert same == [15_000, 0.6]
    assert figures(run_cli, "estimate_wait_total_ms", options=("--what-if-limit", "2")) == [0]


def test_a_pause_is_known_although_the_event_of_its_start_is_gone(record, run_cli):
    lifted = change(50, "pause_ended", previous_since_ms=at(-900))
    record([use(1, 50, 75, 80_000)], [lifted], pauses=[{"key": "", "prefix": True, "since_ms": at(90)}])
    assert figures(run_cli, "wait_max_ms", "paused_ms", "full_share") == [0, 60_000, 0.625]


def test_a_key_that_was_paused_throughout_has_no_use(record, run_cli):
    record([use(1, -50, 150, 0)], pauses=[{"key": "staging", "since_ms": at(-10)}])
    assert figures(run_cli, "full_share", "mean_in_use") == [None, None]


def test_a_slot_that_was_disabled_long_ago_leaves_the_pool_full_without_it(record, run_cli):
    record([use(1, 0, 100, 0, limit=3), use(2, 0, 40, 0, limit=3)], pools=[pool(3, [1, 7])])
    assert figures(run_cli, "full_share", "limit", "in_service") == [0.4, 3, 2]


def test_the_limit_changes_with_the_command_and_not_with_the_next_grant(record, run_cli):
    changes = [
        resized(20, (2, 2), (4, 4)),
        resized(50, (4, 4), (4, 3), "slot_disabled"),
        resized(70, (4, 3), (3, 2)),
        resized(150, (3, 2), (9, 8)),
    ]
    record([use(1, 0, 100, 0, limit=2), use(2, 0, 100, 0, limit=2)], changes, pools=[pool(9, [2], 150)])
    assert figures(run_cli, "full_share", "limit", "in_service") == [0.5, 3, 2]


def test_the_holder_of_a_disabled_slot_takes_no_slot_in_service(record, run_cli):
    changes = [resized(20, (2, 2), (2, 1), "slot_disabled", held_by_token="1")]
    record([use(1, 0, 100, 0, limit=2), use(2, 90, 100, 0, limit=2)], changes, pools=[pool(2, [0], 20)])
    assert figures(run_cli, "full_share", "mean_in_use", "hold_max_ms") == [0.1, 0.3, 100_000]


@pytest.mark.parametrize(
    "lack",
    [
        {"changes": [change(10, "pause_began")], "seen_s": 30},
        {"changes": [resized(10, (0, 0), (2, 2))], "pools": [pool(5, since_s=30)], "seen_s": 30},
        {"pools": [pool(5, since_s=30)]},
        {"kept_s": 30},
    ],
)
def test_unknown_controls_fail_after_the_figures_and_each_hint_works(record, run_cli, lack):
    record([use(1, 0, 5, 0), use(2, 50, 60, 0)], **lack)
    code, out, err = stats(run_cli, "--json")
    assert (code, json.loads(out)["rows"][0]["controls_known"]) == (9, False)
    assert "before 2023-11-14 22:13:50 UTC" in err
    assert stats(run_cli, "--allow-gaps")[0] == 0
    assert run_cli("locks", "stats", "staging", "--since", str(at(30)))[0] == 0


def test_refused_calls_and_those_that_a_pause_timed_out_are_not_counted_as_giving_up(record, run_cli):
    def call(seconds, what, calls):
        return {"time_ms": at(seconds), "what": what, "key": "staging", "waited_ms": 9_000, "calls": calls}

    calls = [call(5, "refused", 10), call(51, "timed_out", 1), call(70, "timed_out", 4)]
    record([], calls=calls, pauses=[{"key": "staging", "since_ms": at(50)}])
    assert figures(run_cli, "refused", "gave_up", "gave_up_paused") == [10, 1, 4]
    assert "quota refused 10 calls" in stats(run_cli)[2]


def test_a_node_of_2_0_is_not_asked_for_refusals_and_a_failed_node_is_named(record, fake_admin, run_cli):
    record([use(1, 0, 5, 0)])
    fake_admin.on("GET", "/v1/history/controls", error(404, "not_found", "no route"), "node-2")
    fake_admin.on("GET", "/v1/history/controls", error(503, "no_history", "slow disk"), "node-3")
    err = stats(run_cli)[2]
    asked = {each.place: each.query.get("kinds") for each in fake_admin.requests if "gave-up" in each.path}
    assert asked == {"node-1": "timed_out,cancelled,refused", "node-2": None}
    assert ("node-2" in err, "node-3 is left out" in err) == (False, True)


def test_the_estimate_of_a_pool_leaves_out_disabled_slots_and_names_callers_with_a_lower_limit(
    record, run_cli
):
    callers = [{"name": "old-job", "limit": 2}, {"name": "new-job", "limit": 4}]
    uses = [use(n + 1, 10 * n, 10 * n + 10, 10_000 * n, limit=2) for n in range(4)]
    record(uses, pools=[pool(2, [0, 9], stated_limits=callers)])
    _, out, err = stats(run_cli, "--what-if-limit", "4")
    assert "estimate for 3 permits" in out
    assert ("old-job states the limit 2" in err, "new-job" in err) == (True, False)
    assert err.endswith("ticketing pool set staging --limit 4\n")
    assert "pool set" not in stats(run_cli, "--what-if-limit", "2")[2]
    code, _, err = stats(run_cli, "--what-if-limit", "1")
    assert (code, "--what-if-limit 2 or more" in err) == (1, True)


@pytest.mark.parametrize("slot", [None, 0])
def test_only_a_semaphore_is_offered_a_pool_because_a_pool_refuses_locks(record, fake_admin, run_cli, slot):
    record([use(1, 0, 5, 0)])
    fake_admin.on("GET", "/v1/history", {"events": [{"what": "granted", "slot": slot}]})
    last = stats(run_cli, "--what-if-limit", "2")[2].splitlines()[-1]
    assert ("pool set" in last, "remove the limit from every caller" in last) == (slot == 0, slot == 0)
