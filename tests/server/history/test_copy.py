"""Real stores and copiers, joined by links in memory."""

import asyncio
import sqlite3
from contextlib import closing
from types import SimpleNamespace

import pytest

from tests.server.history.grants import at, found, set_free, write
from tests.server.history.random_history import END_MS, START_MS, answers, exported, record
from ticketing.server.history import periods
from ticketing.server.history import store as store_module
from ticketing.server.history.copying import copier, exchange, source
from ticketing.server.history.copying.messages import Page
from ticketing.server.history.store import HistoryStore, SearchJob
from ticketing.server.node.management.history import TIME_LIMIT_MS, Search
from ticketing.server.node.management.history_peers import HistoryPeer
from ticketing.server.node.management.recorder import REVOKED
from ticketing.server.raft.types import MIB
from ticketing.server.shell.settings import HistorySettings

NOW_MS = at(100_000)


class Member:
    """Stands for the node and the worker of one copier."""

    skew_ms = 0

    def __init__(self, network, name, folder, **settings):
        self.network, self.own_name, self.incarnation = network, name, len(network) + 1
        self.applied, self.alive, self.frames, self.dies_after = ("domain", 7), True, [], None
        self.settings, self.logged = HistorySettings(**settings), []
        folder.mkdir(exist_ok=True)
        self.store = HistoryStore(folder, self.settings)
        self.copier = copier.HistoryCopier(
            self, self, self.settings, lambda _level, event, **_: self.logged.append(event)
        )
        network[self.incarnation] = self

    async def read(self, work, flush=True):
        self.store.write([], NOW_MS)  # The worker's writes enforce the limits.
        return work(self.store)

    def sources(self):
        others = [each for each in self.network.values() if each is not self and each.alive]
        return [HistoryPeer(each.own_name, each.incarnation, 0) for each in others]

    def is_linked(self, incarnation):
        return self.network[incarnation].alive

    def send(self, incarnation, payload):
        self.frames.append(len(payload))
        self.alive &= len(self.frames) != self.dies_after
        asyncio.get_running_loop().call_soon(self.network[incarnation].on_frame, self.incarnation, payload)
        return self.network[incarnation].alive

    async def copy(self):
        """Run a round in which every peer is due."""
        for known in self.copier._sources.values():
            known.due_s = 0
        await self.copier._round()

    @property
    def grants(self):
        return exported(self.store)["grants"]

    @property
    def coverage(self):
        coverage = found(self.store).coverage
        return coverage.since_ms, [(gap.from_ms, gap.to_ms) for gap in coverage.gaps]


@pytest.fixture
def member(tmp_path, monkeypatch):
    """Returns a new process of a node. A name keeps its files."""
    monkeypatch.setattr(exchange, "BYTES_PER_S", 1 << 40)
    monkeypatch.setattr(copier, "REST_FACTOR", 0)
    monkeypatch.setattr(source, "PAGE_BYTES", 1)
    clock = SimpleNamespace(time_ns=lambda: NOW_MS * 10**6, monotonic=lambda: 1, thread_time=float)
    monkeypatch.setattr(copier, "time", clock)
    network = {}

    def start(name, **settings):
        for previous in network.values():
            if previous.own_name == name:
                previous.alive = False
                previous.store.close()
        return Member(network, name, tmp_path / name, **settings)

    yield start
    for each in network.values():
        each.store.close()


def fill(node, first, end, step=500):
    for number in range(first, end, step):
        write(node.store, number, min(step, end - number), key=b"key")


def tokens(node):
    return [int(grant["token"]) % (1 << 20) for grant in node.grants]


@pytest.mark.parametrize("seed", [1, 2])
async def test_copy_gives_the_answers_of_its_source(member, seed):
    old, new = member("old"), member("new")
    record(old.store, seed, busy=600)
    record(new.store, seed, busy=600, first=30)  # Its first spans overlap with the source's.
    await new.copy()

    def of_grants(node):
        bodies = [each.get("body") or each["export"] for each in answers(node.store, seed, 8)]
        # A node knows the cause only of its own gaps.
        return [body | {"gaps": [(gap["from_ms"], gap["to_ms"]) for gap in body["gaps"]]} for body in bodies]

    assert of_grants(new) == of_grants(old)
    assert old.coverage[1], "the gaps that nobody can fill stay"
    usage = [each.store.usage(Search(), 0, END_MS)["uses"] for each in (old, new)]
    assert usage[0] == usage[1]


async def test_sources_fill_each_others_gaps_and_a_complete_node_copies_nothing(member):
    one, two, new = member("one"), member("two"), member("new")
    fill(one, 0, 3_000), fill(one, 5_000, 9_000)
    fill(two, 2_000, 9_000, step=300)
    fill(new, 8_000, 9_000)
    for node in new, one, two:
        await node.copy()
        assert (tokens(node), node.coverage) == (list(range(9_000)), (at(0), []))
    before = new.copier.status.copied_bytes
    await new.copy()
    assert new.copier.status.copied_bytes == before > 0
    assert new.store.use(lambda file: file.db.value("SELECT sum(size) FROM blocks")) == 9_000


@pytest.mark.parametrize("frames", range(1, 8))
async def test_interrupted_copy_names_what_it_lacks_and_continues_elsewhere(member, frames):
    dying, new = member("dying"), member("new")
    fill(dying, 0, 9_000), fill(new, 8_500, 9_000)
    dying.dies_after = frames
    await new.copy()
    since_ms, gaps = new.coverage
    lacking = set(range(9_000)) - set(tokens(new))
    assert not periods.without([(at(each), at(each)) for each in lacking], [(0, since_ms - 1), *gaps])
    new, other = member("new"), member("other")
    fill(other, 0, 9_000, step=700), fill(new, 9_000, 9_001), fill(other, 9_000, 9_001)
    await new.copy()
    assert (tokens(new), new.coverage) == (list(range(9_001)), (at(0), []))
    assert new.store.use(lambda file: file.db.value("SELECT sum(size) FROM blocks")) == 9_001


async def test_source_that_lags_vouches_only_for_what_it_has_reached(member):
    lagging, new = member("lagging"), member("new")
    fill(lagging, 0, 1_000), fill(new, 2_000, 2_100)
    lagging.applied = "domain", 6
    await new.copy()
    assert new.coverage == (at(0), [(at(1_000) - copier.MARGIN_MS, at(2_000))])
    lagging.applied = "an earlier domain", 99
    await new.copy()
    assert new.coverage[1]
    fill(lagging, 1_000, 2_000)
    lagging.applied = new.applied
    await new.copy()
    assert (tokens(new), new.coverage) == (list(range(2_100)), (at(0), []))


async def test_damaged_block_of_a_source_stays_a_gap_until_another_source_has_it(member):
    damaged, new = member("damaged"), member("new")
    fill(damaged, 0, 6_144, step=2_048), fill(new, 6_144, 6_200)
    damaged.store.close()
    with closing(sqlite3.connect(damaged.store.path)) as db, db:
        db.execute("UPDATE data SET labels = zeroblob(20) WHERE id = 2")
    await new.copy()
    assert (len(new.grants), new.coverage) == (6_200 - 2_048, (at(0), [(at(2_048), at(4_095))]))
    fill(member("intact"), 0, 6_200)
    for node in new, damaged:
        await node.copy()
        assert set(tokens(node)) >= set(range(6_144))
        assert node.coverage == (at(0), [])


async def test_copy_that_fails_at_the_same_page_reports_it_once_and_shows_no_progress(member, monkeypatch):
    old, new = member("old"), member("new")
    fill(old, 0, 6_000), fill(new, 6_000, 6_001)
    write(old.store, 6_000, outcome=REVOKED)
    real = source.page

    def page(database, fetch):
        sent = real(database, fetch)
        if not fetch.rare:
            sent.blocks[0].parts[0] += b"x"
        return sent

    monkeypatch.setattr(source, "page", page)
    await new.copy()
    first = new.copier.status
    await new.copy()
    assert first.copy_fault == "the copy from old failed: it has sent a damaged block"
    assert (new.copier.status, new.logged) == (first, ["history copy failed"])
    monkeypatch.setattr(source, "page", real)
    await new.copy()
    assert (new.copier.status.copy_fault, new.coverage) == (None, (at(0), []))


async def test_file_that_is_lost_during_a_copy_claims_nothing_of_it(member, monkeypatch):
    old, new = member("old"), member("new")
    fill(old, 0, 9_001), fill(new, 9_000, 9_001)
    real = source.page

    def page(database, fetch):
        if not fetch.rare and new.store.loss_count == 1 and len(new.grants) > 1_000:
            new.store.erase()
            fill(new, 0, 1), fill(new, 9_000, 9_001)  # The new file has a gap for the same period.
        return real(database, fetch)

    monkeypatch.setattr(source, "page", page)
    await new.copy()
    assert new.coverage == (at(0), [(at(1), at(9_000))])
    await new.copy()
    assert (tokens(new), new.coverage) == (list(range(9_001)), (at(0), []))


async def test_full_node_keeps_the_newest_grants_and_the_revocations_and_stops_copying(member):
    old, new = member("old"), member("new", max_bytes=MIB)
    write(old.store, 70_000, outcome=REVOKED)
    for first in range(70_001, 100_000, 1_000):
        write(old.store, first, 1_000)
    write(new.store, 100_001)
    await new.copy()
    since_ms, gaps = new.coverage
    assert (at(80_000) < since_ms < at(95_000), gaps) == (True, [])
    assert len(found(new.store, kinds=("revoked",)).rows) == 1
    assert set(tokens(new)) >= {number for number in range(100_002) if at(number) >= since_ms}
    assert new.store.use(lambda file: file.size) <= MIB
    old.frames.clear()
    await new.copy()
    assert (len(old.frames), new.copier.status.keeps_from_ms) == (1, since_ms)


async def test_age_limit_of_the_new_node_bounds_the_copy(member):
    old, new = member("old"), member("new", max_age_ms=NOW_MS - at(5_000))
    fill(old, 0, 9_000), fill(new, 9_000, 9_001)
    await new.copy()
    new.store.write([], NOW_MS + store_module.TRIM_MS)
    assert (tokens(new), new.coverage[1]) == (list(range(5_101, 9_001)), [])


async def test_node_without_a_history_or_without_room_takes_no_part(member, monkeypatch):
    off, old, new = member("off", enabled=False), member("old"), member("new")
    fill(old, 0, 100), fill(new, 100, 101)
    with monkeypatch.context() as patch:
        set_free(patch, MIB)
        await new.copy()
    assert tokens(new) == [100]
    await new.copy()
    assert (len(new.grants), new.copier.status.copy_fault, off.store.path.exists()) == (101, None, False)


async def test_search_that_has_passed_a_span_keeps_its_gap(member, monkeypatch):
    old, new = member("old"), member("new")
    fill(old, 0, 9_000), fill(new, 0, 10), fill(new, 8_000, 9_000)
    monkeypatch.setattr(store_module, "TURN_S", 0)
    job = SearchJob(Search(limit=10_000))
    assert new.store.advance(job, NOW_MS) is None
    await new.copy()
    while (stored := new.store.advance(job, NOW_MS)) is None:
        pass
    assert ([(gap.from_ms, gap.to_ms) for gap in stored.coverage.gaps], new.coverage[1]) == (
        [(at(10), at(8_000))],
        [],
    )


async def test_events_pass_from_node_to_node_once_and_within_the_limits(member):
    first, second = member("first"), member("second")
    events = [{"number": number, "time_ms": START_MS + number // 3} for number in range(1, 1_300)]
    for node in first, second:
        fill(node, 0, 1)
    first.store.write([], NOW_MS, events)
    await second.copy()
    first.alive = False
    third, small = member("third"), member("small", max_bytes=MIB)
    for node in third, small, second, third, small:
        fill(node, 0, 1)
        await node.copy()

    def copied(node):
        pages, before = [], TIME_LIMIT_MS
        while before:
            page = node.store.copied_events(int(before))
            pages, before = page.events + pages, page.next
        return pages

    assert copied(third) == copied(second) == [event | {"node": "first"} for event in events]
    assert copied(small) == copied(third)[-len(copied(small)) :]
    assert (len(copied(small)) <= 512, small.store.events_since_ms()) == (True, copied(small)[0]["time_ms"])


@pytest.mark.parametrize("busy", [False, True])
async def test_parts_are_small_and_paced(member, monkeypatch, busy):
    old, new = member("old"), member("new")
    write(old.store, 0, 4_000), write(new.store, 4_000)
    monkeypatch.setattr(exchange, "BUSY_BYTES_PER_S" if busy else "BYTES_PER_S", MIB)
    if not busy:
        monkeypatch.setattr(exchange, "BUSY_BYTES_PER_S", None)  # An idle cluster never uses it.

    def send(incarnation, payload, send=old.send):
        old.applied = new.applied = ("domain", new.applied[1] + busy)
        return send(incarnation, payload)

    old.send = send
    loop = asyncio.get_running_loop()
    began_s = loop.time()
    await new.copy()
    assert max(old.frames) < exchange.PART_BYTES + 100 < sum(old.frames) / 4
    assert loop.time() - began_s >= 0.9 * sum(old.frames) / MIB


async def test_pages_that_do_not_advance_end_the_copy(member, monkeypatch):
    old, new = member("old"), member("new")
    fill(old, 0, 10), fill(new, 10, 11)
    monkeypatch.setattr(source, "page", lambda _database, fetch: Page([], 5, [], 0, 1))
    await new.copy()
    assert new.copier.status.copy_fault == "the copy from old failed: its pages are out of order"


def test_deleting_plain_releases_does_not_shorten_the_kept_events(tmp_path):
    with closing(HistoryStore(tmp_path, HistorySettings(max_bytes=MIB))) as store:
        for first in range(0, 20_000, 1_000):
            write(store, first, 1_000)
        assert found(store).coverage.since_ms > store.events_since_ms() == at(0)
        for first in range(20_000, 40_000, 1_000):
            write(store, first, 1_000, outcome=REVOKED)
        assert store.events_since_ms() > at(20_000)
