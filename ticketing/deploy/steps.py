"""Tells other commands how a cluster in containers is operated, so that their hints work there."""

from __future__ import annotations

import os
from pathlib import Path

_STEPS = {
    "compose": "run `ticketing deploy compose --force`, then deploy/compose/rollout.sh in the cluster directory",
    "kubernetes": "update the manifests and the pods as docs/operations/kubernetes.md describes",
}


def apply_steps(cluster: Path) -> str | None:
    """Return how to start a cluster's containers with its current files, or None if it has no container files."""
    found = (steps for target, steps in _STEPS.items() if os.access(cluster / "deploy" / target, os.F_OK))
    return next(found, None)


def in_tools_container() -> bool:
    """Return whether this is Compose's `cli` service. It sees the nodes' directories, but no peer can reach it."""
    return "TICKETING_COMPOSE_CLI" in os.environ
