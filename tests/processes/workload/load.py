"""Follows a workload's history while it runs, and runs the `STEADY` profile inside a test."""

import contextlib
from collections.abc import AsyncIterator
from pathlib import Path
from typing import NamedTuple

from tests.processes.workload.record import ClientRecords, read_lines, read_new_lines, read_records
from tests.processes.workload.workers import STEADY, Workload
from tests.sim.world import S
from tests.support.cluster import Cluster
from tests.support.waiting import until


class Grant(NamedTuple):
    """A grant of a contended key. Times are monotonic seconds."""

    key: str
    token: int
    asked_at: float
    granted_at: float


class Progress:
    """The history file of one workload."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._offset = 0
        self._asked: dict[int, int] = {}
        self._grants: list[Grant] = []

    @property
    def grants(self) -> list[Grant]:
        lines, self._offset = read_new_lines(self._file, self._offset)
        for line in lines:
            if line.what == "asked":
                self._asked[line.n] = line.at
            elif line.what == "granted" and line.key.startswith("hot-"):
                self._grants.append(Grant(line.key, line.token, self._asked[line.n] / S, line.at / S))
        return self._grants

    def count(self, what: str) -> int:
        """Count the events of one kind."""
        return sum(line.what == what for line in read_lines(self._file))

    async def granted_since(self, moment: float, within_s: float) -> Grant:
        """Wait for a grant whose request was made after `moment`."""
        return await until(
            lambda: next((grant for grant in self.grants if grant.asked_at > moment), None),
            "a grant of a new request",
            within_s,
        )

    async def every_key_granted_since(self, moment: float, within_s: float) -> None:
        """Wait until each of `STEADY`'s keys has been granted to a request made after `moment`."""
        await until(
            lambda: len({grant.key for grant in self.grants if grant.asked_at > moment}) == STEADY.keys,
            "a new grant of every key",
            within_s,
        )

    async def more(self, count: int = 20, within_s: float = 15.0) -> None:
        """Wait for `count` more grants."""
        enough = len(self.grants) + count
        await until(lambda: len(self.grants) >= enough, f"{count} more grants", within_s)

    def check(self) -> ClientRecords:
        """Fail if the finished workload saw an error, or its history violates a guarantee."""
        records = read_records([self._file])
        assert not records.errors, records.errors
        records.check()
        return records


@contextlib.asynccontextmanager
async def under_load(cluster: Cluster, **changes: float) -> AsyncIterator[tuple[Workload, Progress]]:
    """Run `STEADY` with `changes` during the block, then check its history."""
    history = cluster.folder / "history.jsonl"
    workload = Workload("load", cluster.folder / "client.toml", history, STEADY._replace(**changes))
    progress = Progress(history)
    async with workload.running():
        yield workload, progress
    progress.check()
