"""Finding a stuck lock in the dashboard, and the way to free it."""

from contextlib import aclosing

from tests.tui.fake_cluster import FakeCluster, Lock, Waiter
from tests.tui.harness import run_dashboard
from ticketing.common.advice import Selection
from ticketing.tui.query import Query
from ticketing.tui.reader import Reader
from ticketing.tui.render.frame import frame
from ticketing.tui.stuck import QUEUES_PER_REFRESH

CALLER, STANDBY = Waiter("1"), Waiter("2", renews=True)


async def test_only_a_long_holder_with_callers_that_will_time_out_is_marked():
    async with FakeCluster() as cluster:
        cluster.hold(
            Lock("stuck", 1, held_ms=90_000, waiters=[STANDBY, CALLER]),
            Lock("elected", 2, held_ms=90_000, waiters=[STANDBY]),
            Lock("alone", 3, held_ms=90_000),
            Lock("busy", 4, held_ms=29_000, waiters=[CALLER]),
        )
        async with run_dashboard(cluster, size=(80, 24)) as top:
            assert [line.split()[0] for line in top.lines() if " ! " in line] == ["│stuck"]
            assert top.shows("1 may be stuck")
            assert "!" not in "".join(frame(top.app.state, top.app.state.snapshot, 80))


async def test_many_suspects_are_judged_in_turn():
    tokens = range(1, 2 * QUEUES_PER_REFRESH + 1)
    async with FakeCluster() as cluster, aclosing(Reader(cluster.access(), status_wait_s=60)) as reader:
        marked = []
        for waiter in (CALLER, CALLER, STANDBY, STANDBY):
            cluster.hold(*(Lock(f"k{n}", n, held_ms=90_000, waiters=[waiter]) for n in tokens))
            marked.append(len((await reader.read(Query())).stuck))
    assert marked == [QUEUES_PER_REFRESH, len(tokens), QUEUES_PER_REFRESH, 0]


async def test_an_empty_table_and_the_key_for_revoking_suggest_commands_for_the_same_cluster():
    async with FakeCluster() as cluster, run_dashboard(cluster, selection=Selection("prod")) as top:
        assert top.shows("ticketing --context prod acquire my-key")
        await top.press("X")
        assert top.notifications()[0].endswith("ticketing --context prod top --admin")
