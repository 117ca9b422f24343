"""Tells other commands how a cluster in containers is operated, so that their hints work there."""

from __future__ import annotations

import os


def in_tools_container() -> bool:
    """Return whether this is Compose's `cli` service. It sees the nodes' directories, but no peer can reach it."""
    return "TICKETING_COMPOSE_CLI" in os.environ
