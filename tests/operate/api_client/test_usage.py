"""The statistics against plain twins that step through each millisecond."""

import math
import tracemalloc
from itertools import batched, dropwhile
from random import Random
from types import SimpleNamespace

import pytest

from ticketing.operate.api_client.history_export import merge_pages
from ticketing.operate.api_client.usage import figures, groups, reading
from ticketing.operate.api_client.usage.figures import (
    CannotReplayError,
    Distribution,
    Replay,
    Timeline,
    Window,
    figures_of,
)
from ticketing.operate.api_client.usage.groups import GAVE_UP, Chunk, Groups
from ticketing.operate.console.text import ASCII, UNICODE, plain
from ticketing.operate.console.usage_picture import picture
from ticketing.protocol.reports.models import Ends, HistoryEvent, UsagePage, Use


def calls_of(seed):
    """Return the arrival, the hold and the permits of each call."""
    draw = Random(seed)
    return [
        (at, draw.randrange(1, 60), draw.choice([1, 1, 2])) for at in sorted(draw.sample(range(3_000), 150))
    ]


def served(calls, limit):
    waiting, uses, now = list(calls), [], 0
    while waiting:
        arrived, hold, permits = waiting[0]
        if arrived <= now and sum(use.weight for use in uses if use.last_ms > now) + permits <= limit:
            uses.append(
                Use(len(uses), "k", None, now, now + hold, True, now - arrived, limit, False, permits)
            )
            del waiting[0]
        else:
            now += 1
    return uses


def spread_of(values):
    values = sorted(values)
    return (*(values[math.ceil(len(values) * each / 100) - 1] for each in (50, 95, 100)), sum(values))


def key_figures(uses, window, gave_up=(), **more):
    return figures_of(
        "k", [Chunk("k", uses, [(*each, GAVE_UP) for each in gave_up])], window, whole_key=True, **more
    )


@pytest.mark.parametrize("seed", range(3))
def test_figures_count_the_permits_of_each_millisecond(seed):
    uses, window = served(calls_of(seed), 3), Window(600, 2_400)
    timeline = Timeline(window)
    found = key_figures(uses, window, [(599, 1), (700, 2), (2_400, 3)], timeline=timeline)
    begun = [use for use in uses if 600 <= use.granted_ms <= 2_400]
    in_use = [sum(use.weight for use in uses if use.granted_ms <= at < use.last_ms) for at in range(*window)]
    assert (found.grants, found.gave_up, found.limit) == (len(begun), 5, 3)
    assert found.wait == spread_of(use.waited_ms for use in begun)
    assert found.hold == spread_of(use.last_ms - use.granted_ms for use in begun)
    listed = [use for use in uses if use.last_ms >= 600 and use.granted_ms <= 2_400]
    weighted = dropwhile(lambda use: use.weight == 1, listed)
    waits = {at for use in weighted for at in range(use.granted_ms - use.waited_ms, use.granted_ms)}
    full = sum(permits == 3 or at in waits for at, permits in enumerate(in_use, 600))
    assert (found.full_share, found.mean_in_use) == (full / 1_800, sum(in_use) / 1_800)
    assert timeline.mean_in_use == pytest.approx(
        [sum(in_use[at : at + 30]) / 30 for at in range(0, 1_800, 30)]
    )
    assert (timeline.gave_up[3], timeline.gave_up[-1]) == (2, 3)
    assert max(filter(None, timeline.wait_max_ms)) == found.wait.max_ms


@pytest.mark.parametrize("limit", [2, 3, 4])
def test_replay_gives_the_waits_of_a_queue_with_that_limit(limit):
    calls, window = calls_of(7), Window(0, 6_000)
    replay = Replay(window, limit)
    key_figures(served(calls, 3), window, replay=replay)
    real = key_figures(served(calls, limit), window)
    assert replay.estimate() == (limit, 150, real.wait, real.full_share, limit)


@pytest.mark.parametrize(("weight", "full_share"), [(6, 0.4), (1, 0)])
def test_a_key_with_weights_is_full_while_a_call_waits_beside_free_permits(weight, full_share):
    uses = [Use(1, "k", None, 0, 50, True, 0, 8, False, weight)]
    uses.append(Use(2, "k", None, 50, 60, True, 40, 8, False, weight))
    replay = Replay(Window(0, 100), 8)
    found = key_figures(uses, Window(0, 100), replay=replay)
    assert (found.full_share, replay.estimate().full_share) == (full_share, full_share)


def test_replay_refuses_readers():
    with pytest.raises(CannotReplayError):
        Replay(Window(0, 9), 4).add([Use(1, "k", None, 1, 2, shared=True)])


def test_unknown_waits_limits_and_ends_are_left_out():
    old = Use(1, "k", None, 0, 40, limit=None)
    running = Use(2, "k", None, 50, 75, ended=False, waited_ms=7)
    found = key_figures([old, running], Window(0, 100))
    assert (found.unknown_waits, found.wait.total_ms, found.hold.total_ms, found.full_share) == (
        1,
        7,
        40,
        0.5,
    )
    assert key_figures([old], Window(0, 100)).full_share is None


def test_many_distinct_durations_are_rounded_but_the_longest_is_exact(monkeypatch):
    monkeypatch.setattr(figures, "EXACT_VALUES", 100)
    distribution, values = Distribution(), range(100_001, 900_001, 7)
    distribution.add(values)
    assert distribution.spread()[:2] == pytest.approx(spread_of(values)[:2], rel=0.005)
    assert distribution.spread()[2:] == spread_of(values)[2:]
    assert len(distribution._counts) <= 900


@pytest.mark.parametrize("by_token", [False, True])
def test_groups_keep_every_row_in_order_through_their_file(monkeypatch, by_token):
    monkeypatch.setattr(groups, "MEMORY_ROWS", 50)
    monkeypatch.setattr(groups, "CHUNK_ROWS", 7)
    draw = Random(1)
    uses = [Use(n, draw.choice("aab좌"), draw.choice([None, "x"]), n, n) for n in range(500)]
    with Groups(by_token=by_token) as found:
        for start in range(0, 500, 20):
            found.add_uses(uses[start : start + 20])
            found.add_gave_up([HistoryEvent(start, key="a", calls=2)])
        chunks = {name: list(each) for name, each in found}
    assert list(chunks) == (["", "x"] if by_token else ["a", "b", "좌"])
    for name, each in chunks.items():
        expected = [use for use in uses if (use.token_name or "" if by_token else use.key) == name]
        assert [use for chunk in each for use in chunk.uses] == expected
    assert sum(calls for chunk in chunks["" if by_token else "a"] for _, calls, _ in chunk.gave_up) == 50


@pytest.mark.parametrize("lacking", [None, 0, 2])
async def test_indexed_pages_merge_although_each_node_cuts_them_elsewhere(lacking):
    kinds = (("web", 1, False, 1), (None, 8, False, 3))
    uses = [Use(n, "k", kinds[n % 2][0], 10 * n, 11 * n, True, n, *kinds[n % 2][1:]) for n in range(1, 30)]

    async def pages(node):
        own = [use.token for use in uses if node != lacking or use.token % 4]
        for tokens in batched(own, 3 + 2 * node, strict=False):
            kind = tuple((n + node) % 2 for n in tokens)
            ends = Ends(
                "k", tokens, tuple(10 * n for n in tokens), tokens, tokens, kind, kinds[:: (-1) ** node]
            )
            page = UsagePage(ends=ends, next=None if tokens[-1] == own[-1] else str(tokens[-1]))
            yield page, reading.uses_of(page, "")

    client, found = SimpleNamespace(access=SimpleNamespace(nodes=list(zip("abc", range(3), strict=True)))), []
    await merge_pages(client, pages, reading._merged, found.extend)
    assert found == uses


def test_memory_grows_far_slower_than_the_keys(monkeypatch):
    monkeypatch.setattr(groups, "MEMORY_ROWS", 1_000)
    monkeypatch.setattr(groups, "CHUNK_ROWS", 10)

    def peak_bytes(keys):
        tracemalloc.start()
        try:
            with Groups() as found:
                for start in range(0, keys, 100):
                    found.add_uses([Use(n, f"seat/{n}", None, n, n) for n in range(start, start + 100)])
                assert sum(1 for _ in found) == keys
            return tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    assert peak_bytes(20_000) < 2 * peak_bytes(2_000)


def test_picture_shows_when_calls_waited():
    window = Window(0, 60_000)
    timeline = Timeline(window)
    uses = [Use(1, "k", None, 0, 30_000, True, 0, 2), Use(2, "k", None, 15_000, 30_000, True, 9_000, 2)]
    key_figures(uses, window, [(20_000, 3)], timeline=timeline)
    assert [plain(line) for line in picture(timeline, 2, 40, 1, UNICODE)] == [
        "wait    ▁    █               9.0s",
        "in use  ▄▄▄▄▄█████▁▁▁▁▁▁▁▁▁▁ 2",
        "gave up       █              3",
        "        00:00:00    00:01:00 UTC",
    ]
    for width in range(40, 100):
        lines = [plain(line) for line in picture(timeline, 2, width, 3, ASCII)]
        assert all(line.isascii() and len(line) <= width for line in lines)
