"""Performance goals, mostly as ratios within one run."""

from __future__ import annotations

from typing import NamedTuple

from benchmarks import plan
from benchmarks.failover import CUT, SIGKILL, SIGTERM
from benchmarks.plan import Subject


class Ratio(NamedTuple):
    """A goal for one statistic of a subject, divided by that of `baseline`."""

    workload: str
    baseline: Subject
    statistic: str = "rate"
    at_most: float | None = None
    at_least: float | None = None


ROUND_GOALS = {
    "Hand-overs/s": (
        Ratio(plan.HAND_OVER, plan.BARE_REPLICATED, at_least=0.65),
        Ratio(plan.HAND_OVER, plan.ETCD, at_least=15),
    ),
    "1 worker, acquire p50": (Ratio(plan.OWN_1, plan.BARE_REPLICATED, "p50_us", at_most=1.8),),
    "64 workers, pairs/s": (
        Ratio(plan.OWN_64, plan.BARE_REPLICATED, at_least=0.75),
        Ratio(plan.OWN_64, plan.ETCD, at_least=8),
    ),
    "1 worker, server CPU": (Ratio(plan.OWN_1, plan.BARE_REPLICATED, "server_cpu_us", at_most=2.2),),
}
"""For three nodes in the `replicated` suite."""

SECONDARY_GOALS = {
    "Standalone / null server": (plan.STANDALONE, Ratio(plan.OWN_64, plan.NULL, at_least=0.85)),
    "Standalone / Redis, raw clients": (
        plan.STANDALONE_RAW,
        Ratio(plan.OWN_64, plan.REDIS_RAW, at_least=0.7),
    ),
    "Our client / published client": (plan.CLUSTER_OURS, Ratio(plan.OWN_64, plan.CLUSTER, at_least=1)),
    "The same, client CPU": (plan.CLUSTER_OURS, Ratio(plan.OWN_64, plan.CLUSTER, "client_cpu_us", at_most=1)),
    "Three nodes / redis-py": (plan.CLUSTER, Ratio(plan.OWN_64, plan.REDIS, at_least=5)),
    "TLS / plain TCP": (plan.CLUSTER_TLS, Ratio(plan.OWN_64, plan.CLUSTER, at_least=0.7)),
    "Burst, three nodes / reference": (plan.CLUSTER, Ratio(plan.BURST, plan.BARE_REPLICATED, at_least=0.625)),
}
"""In the `single` suite."""

FAILOVER_GOALS_MS = {SIGKILL: 150, SIGTERM: 50, CUT: 600}
"""For the median trial."""
