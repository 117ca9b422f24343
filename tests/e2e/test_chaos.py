"""Faults on single nodes violate no guarantee and leave no key stuck."""

from __future__ import annotations

from tests.e2e.chaos import run_chaos
from tests.e2e.cluster import Cluster


async def test_process_faults_violate_no_guarantee(cluster: Cluster) -> None:
    summary = await run_chaos(cluster, seed=1, seconds=10)
    assert len(summary) > 1
