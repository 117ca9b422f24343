"""Compare whole screens with golden files. `TICKETING_REWRITE_GOLDEN=1` rewrites them; review the diff."""

from contextlib import aclosing
from pathlib import Path

import pytest

from tests.support import golden
from tests.tui.fake_cluster import FIRST_TOKEN, FakeCluster, Lock, contended
from tests.tui.harness import WALL_MS, run_dashboard
from ticketing.operate.api_client.events import EventFeed
from ticketing.operate.console.text import ASCII, UNICODE
from ticketing.tui.events import EventLog
from ticketing.tui.reader import Reader
from ticketing.tui.render.frame import frame
from ticketing.tui.state import DashboardState


def assert_golden(name, lines):
    golden.assert_golden(Path(__file__).with_name("golden") / f"{name}.txt", lines)


@pytest.fixture
async def cluster():
    """A busy cluster with one node down."""
    async with FakeCluster() as fake:
        fake.hold(contended("event/2026-11-30/seat/A-12", FIRST_TOKEN + 900, 1_000))
        fake.hold(
            contended("[bold]stock[/]/42", FIRST_TOKEN + 3, 7), contended("좌석/가-1", FIRST_TOKEN + 4, 3)
        )
        fake.hold(*(Lock(f"stock/{n}", FIRST_TOKEN + 10 + n, lease_left_ms=n * 2_500) for n in range(9)))
        await fake.kill("node-3")
        yield fake


@pytest.mark.parametrize(
    ("name", "size", "keys"),
    [
        ("wide", (140, 36), []),
        ("80x24", (80, 24), []),
        ("80x24-ascii", (80, 24), []),
        ("smallest", (40, 10), []),
        ("tiny", (20, 5), []),
        ("key", (80, 24), ["enter"]),
        ("node", (80, 24), ["tab", "enter"]),
        ("help", (80, 32), ["question_mark"]),
    ],
)
async def test_screen(cluster, name, size, keys):
    glyphs = ASCII if "ascii" in name else UNICODE
    async with run_dashboard(cluster, size=size, glyphs=glyphs, frozen=True) as top:
        await top.until(lambda: top.app.state.log.events, refresh=False)
        await top.press(*keys)
        assert_golden(name, top.lines())
        assert not glyphs.ascii or all(line.isascii() for line in top.lines())


@pytest.mark.parametrize(("name", "width", "glyphs"), [("frame", 100, UNICODE), ("frame-ascii", 80, ASCII)])
async def test_plain_frame(cluster, name, width, glyphs):
    now_ns = 0
    state = DashboardState(glyphs=glyphs, clock_ns=lambda: now_ns)
    reader = Reader(cluster.access(), clock_ns=state.clock_ns, wall_ms=lambda: WALL_MS, status_wait_s=60)
    async with aclosing(reader):
        for _ in range(2):
            now_ns += 1_000_000_000
            cluster.counters["lock_granted"] += 40
            state.update(await reader.read(state.query))
        state.log = EventLog((await EventFeed(reader.client).recent(10)).reports)
    assert_golden(name, frame(state, state.snapshot, width))
