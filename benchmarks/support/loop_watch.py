"""Tracks the nodes' longest event-loop iterations (`longest_turn_ms` in their status)."""

from __future__ import annotations

import threading

from ticketing.cli.local.cluster import DevCluster

POLL_S = 4.0
"""A node remembers its longest iteration for at least 10 s, so none is missed."""
FORGOTTEN_S = 21.0
"""After this long, a node has forgotten all earlier iterations."""


class LoopWatch:
    """Polls every node from a thread, and records its longest iteration and the terms seen."""

    def __init__(self, cluster: DevCluster) -> None:
        self.terms: set[str] = set()
        self._cluster = cluster
        self._longest_ms: dict[str, float] = {}
        self._longest_cpu_ms: dict[str, float] = {}
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> LoopWatch:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        self._thread.join()

    def poll(self) -> None:
        """Poll all reachable nodes."""
        for name, status in self._cluster.statuses().items():
            process = status["process"]
            for most, iteration_ms in (
                (self._longest_ms, process["longest_turn_ms"]),
                (self._longest_cpu_ms, process["longest_turn_cpu_ms"]),
            ):
                most[name] = max(most.get(name, 0.0), iteration_ms)
            if status["role"] in ("leader", "follower"):
                self.terms.add(status["raft"]["term"])

    def _run(self) -> None:
        while not self._over.wait(POLL_S):
            self.poll()

    def summary(self) -> str:
        """Return a one-line summary. CPU time excludes the time in which other processes ran."""
        longest = max(self._longest_ms.values())
        cpu = max(self._longest_cpu_ms.values())
        by_node = "; ".join(
            f"{name} {self._longest_ms[name]:.1f} / {self._longest_cpu_ms[name]:.1f}"
            for name in sorted(self._longest_ms)
        )
        return f"longest iteration {longest:.1f} ms, its CPU time at most {cpu:.1f} ms ({by_node})"
