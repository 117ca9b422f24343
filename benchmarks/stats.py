"""Print the CPU time and memory of `ticketing locks stats` and a prefix search on three nodes with a full history."""

import argparse
import asyncio
import json
import os
import shutil
import statistics
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import batched
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

from benchmarks.systems.processes import cpu_ns
from tests.server.history.sale import FIRST_TOKEN, START_MS, batches
from tests.support.cluster import COMMAND, Cluster, environment
from ticketing.common.units import MS, SECOND
from ticketing.operate.config.edit import set_values
from ticketing.protocol.reports.models import NOT_SEARCHED
from ticketing.server.history import blocks
from ticketing.server.history.blocks import SPAN_TOKENS
from ticketing.server.history.database import HistoryDatabase
from ticketing.server.history.files import FILE, FOLDER
from ticketing.server.locks.table.record import Ended, WeightedRecord
from ticketing.server.locks.token_names import holder_label
from ticketing.server.node.management.draft import Draft, draft_of
from ticketing.server.node.management.recorder import Batch

KEY_GRANTS = 100_000
SPANS_PER_S = 3
BURST, SPREAD, POOL = b"burst", b"spread", b"pool"
"""The grants of the first key follow each other. Those of the others lie at random among all grants.

The last is a semaphore with weights, client tokens and holds of some seconds, so its ends come late in small blocks.
"""
WORST_SEARCH = ["history", "--prefix", "stock/event-2026/none"]
"""Nearly every key begins like this prefix and none has it, so each node reads the keys of all blocks."""


class Filler:
    """Writes copies of one span of typical grants, because to make each grant anew would take many minutes."""

    def __init__(self, grants: int, keys: int = 0, key_grants: int = KEY_GRANTS) -> None:
        self._spans, self._draw = grants // SPAN_TOKENS, Random(1)
        self._keys = [b"stock/event-2026/item-%07d" % number for number in range(keys)]
        first = next(batches(SPANS_PER_S * SPAN_TOKENS))
        whole = next(draft for draft in first.take_drafts() if len(draft.keys) == SPAN_TOKENS)
        self._template = blocks.unpack(blocks.inflate(blocks.pack(whole, compressed=False).parts))
        self._start_ms = time.time_ns() // MS - 1_000 * (self._spans // SPANS_PER_S + 60)
        self._pool_ends: defaultdict[int, list[Ended]] = defaultdict(list)
        self._share, self._burst_spans = key_grants / grants, key_grants // SPAN_TOKENS

    def fill(self, path: Path) -> None:
        with closing(HistoryDatabase(path)) as database:
            for second, spans in enumerate(batched(range(self._spans), SPANS_PER_S, strict=False)):
                from_ms = self._start_ms + 1_000 * second
                batch = Batch(
                    str(second), from_ms, str(second + 1), from_ms + 1_000, reached_ms=from_ms + 1_000
                )
                groups = [self._span(span, batch) for span in spans]
                batch.ends = self._pool_ends.pop(second, [])
                database.write(batch)
                with database.db:
                    database.blocks.add(groups)
            database.mark_stop()

    def _span(self, span: int, batch: Batch) -> Draft:
        """Return a span's quick grants, and add those of the pool to the batch."""
        tokens, keys, labels, leases, starts, ends, outcomes, next_tokens, details, _, limits = self._template
        draw, offset = self._draw, FIRST_TOKEN + span * SPAN_TOKENS - min(tokens)
        later_ms, mark = self._start_ms + span * 1_000 // SPANS_PER_S - START_MS, b"%05d" % span
        tokens, next_tokens = ([each + offset for each in column] for column in (tokens, next_tokens))
        starts, ends = ([each + later_ms for each in column] for column in (starts, ends))
        own = (
            draw.choices(self._keys, k=SPAN_TOKENS)
            if self._keys
            else [key.replace(b"item-", mark) for key in keys]
        )
        waits = [0] * SPAN_TOKENS
        if 0 <= span - self._spans // 2 <= self._burst_spans:
            own, waits = [BURST] * SPAN_TOKENS, draw.choices(range(60_000), k=SPAN_TOKENS)
        chosen = draw.sample(range(SPAN_TOKENS), 2 * draw.binomialvariate(SPAN_TOKENS, self._share))
        for at in chosen[::2]:
            own[at], waits[at] = SPREAD, draw.randrange(60_000)
        columns = [tokens, own, labels, leases, starts, ends, outcomes, next_tokens, details, waits, limits]
        lists = [list(column) for column in columns]
        for at in sorted(chosen[1::2], reverse=True):
            self._add_permit(tokens[at], starts[at], batch)
            for column in lists:
                del column[at]
        return draft_of([*lists])

    def _add_permit(self, token: int, start_ms: int, batch: Batch) -> None:
        draw = self._draw
        label, hold_ms = holder_label("train", draw.choice(["ml", "web"])), draw.randrange(1_000, 3_000)
        held = WeightedRecord(POOL, token, 0, 1, label, 30, start_ms, 0, draw.randrange(60_000))
        held.weight = draw.choice([2, 3, 4])
        held.keys, held.limit, held.slot, held.mask = (POOL,), 200, 0, (1 << held.weight) - 1
        batch.running.append(held)
        next_token, end_ms = token + hold_ms * SPANS_PER_S * SPAN_TOKENS // 1_000, start_ms + hold_ms
        ended = Ended(held, 0, next_token, end_ms, expired=False, by="")
        self._pool_ends[(end_ms - self._start_ms) // 1_000].append(ended)


class Cost(NamedTuple):
    """What one command took, and what it printed."""

    nodes_s: float
    """The three nodes together."""
    command_s: float
    command_mib: float
    elapsed_s: float
    answer: dict[str, Any]

    @property
    def total_s(self) -> float:
        return self.nodes_s + self.command_s


def cost_of(cluster: Cluster, *words: str) -> Cost:
    pids = [node.pid for node in cluster.nodes]
    before_ns, began_s = cpu_ns(pids), time.monotonic()
    line = (*COMMAND, "locks", *words, "--json", "--limit", "1", "--allow-gaps", "--config", ".")
    variables = environment(PYTHONDONTWRITEBYTECODE="")  # An installed command has its bytecode.
    with tempfile.TemporaryFile() as errors:
        process = subprocess.Popen(
            line, cwd=cluster.folder, env=variables, stdout=subprocess.PIPE, stderr=errors
        )
        with process:
            assert process.stdout is not None
            output = process.stdout.read()
            _, status, usage = os.wait4(process.pid, 0)
        if status:
            errors.seek(0)
            raise SystemExit(errors.read().decode())
    nodes_s, elapsed_s = (cpu_ns(pids) - before_ns) / SECOND, time.monotonic() - began_s
    return Cost(
        nodes_s, usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1_024, elapsed_s, json.loads(output)
    )


@contextmanager
def serving(path: Path) -> Iterator[Cluster]:
    """Run three nodes, each with a copy of a history."""
    with tempfile.TemporaryDirectory() as folder:
        cluster = Cluster(Path(folder, "cluster"))
        for node in cluster.nodes:
            set_values(node.config, {"history.max_mib": 4_096})  # The nodes must not delete any of it.
            (node.folder / "state" / FOLDER).mkdir(mode=0o700, parents=True)
            shutil.copy(path, node.folder / "state" / FOLDER / FILE)
        try:
            cluster.start()
            asyncio.run(cluster.wait_healthy(120))
            cost_of(cluster, "stats", "absent")  # Fills the bytecode caches.
            yield cluster
        finally:
            cluster.end()


def at_two_sizes(rounds: int, quick: bool) -> dict[str, tuple[list[float], list[float]]]:
    """Return the CPU seconds of the command and all nodes in each round, at a usual size and at ten times that."""
    usual, share = (10_000 if quick else 200_000), 20
    commands = {
        f"`locks stats KEY`, {usual // share:,} and {10 * usual // share:,} grants of the key": [
            "stats",
            SPREAD.decode(),
        ],
        f"`locks history --prefix` without a match, {usual:,} and {10 * usual:,} grants": WORST_SEARCH,
    }
    found: dict[str, tuple[list[float], list[float]]] = {title: ([], []) for title in commands}
    for at, grants in enumerate((usual, 10 * usual)):
        with tempfile.TemporaryDirectory() as folder:
            Filler(grants, key_grants=grants // share).fill(Path(folder, FILE))
            with serving(Path(folder, FILE)) as cluster:
                for title, words in commands.items():
                    found[title][at].extend(cost_of(cluster, *words).total_s for _ in range(rounds))
    return found


def shown(values_s: list[float]) -> str:
    return f"{statistics.median(values_s):.2f} s ({min(values_s):.2f} to {max(values_s):.2f})"


def outcome_of(costs: list[Cost]) -> str:
    if "rows" in costs[0].answer:
        return f"{sum(row['grants'] for row in costs[0].answer['rows']):,} grants in the first row"
    stopped = sum(any(gap["why"] == NOT_SEARCHED for gap in each.answer["gaps"]) for each in costs)
    return f"answered in {shown([each.elapsed_s for each in costs])}, {stopped} of {len(costs)} stopped early"


def measure(cluster: Cluster, commands: list[list[str]], rounds: int) -> None:
    costs = defaultdict(list)
    for _ in range(rounds):
        for words in commands:
            costs[" ".join(words)].append(cost_of(cluster, *words))
    for title, found in costs.items():
        print(
            f"{title}: {outcome_of(found)},"
            f" each node {shown([each.nodes_s / len(cluster.nodes) for each in found])},"
            f" the command {shown([each.command_s for each in found])}"
            f" in {max(each.command_mib for each in found):.0f} MiB,"
            f" together {shown([each.total_s for each in found])}",
            flush=True,
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--grants", type=int, default=20_000_000, help="the size of the history")
    parser.add_argument("--keys", type=int, default=0, help="the other grants repeat this many keys")
    parser.add_argument("--all-keys", action="store_true", help="compute the row of every key instead")
    parser.add_argument("--file", type=Path, help="keep the history in this file, and reuse it if it exists")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        path = options.file or Path(folder, FILE)
        if not path.exists():
            Filler(options.grants, options.keys).fill(path)
        print(f"The file has {path.stat().st_size >> 20} MiB.", flush=True)
        with serving(path) as cluster:
            if options.all_keys:
                measure(cluster, [["stats"]], 1)
            else:
                keys = [["stats", key.decode()] for key in (b"absent", BURST, SPREAD, POOL)]
                measure(cluster, [*keys, [*keys[-1], "--what-if-limit", "300"]], options.rounds)
                measure(cluster, [WORST_SEARCH], options.rounds)


if __name__ == "__main__":
    main()
