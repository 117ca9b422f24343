"""The nodes of `benchmarks.turn` answer every worker of every workload."""

from __future__ import annotations

import pytest

from benchmarks.turn import FOLLOWING, OURS, Nodes

pytestmark = pytest.mark.process


@pytest.mark.parametrize(("nodes", "measure"), [(1, "calls"), (3, "cpu")])
def test_every_part_is_measured(nodes: int, measure: str) -> None:
    with Nodes(OURS, nodes, measure) as running:
        for workload in ("one", "queue", "many", "queue"):
            parts = running.sample(workload, rounds=3)
            assert {"request", "flush after request"} <= parts.keys()
            assert (parts["followers"] > 0) == (nodes == 3) == all(part in parts for part in FOLLOWING)
            assert parts["leader"] > 0
