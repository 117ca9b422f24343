"""Run local nodes as children of one foreground command."""

from __future__ import annotations

import os
import select
import sys
import time
from collections import deque

from ticketing.console.errors import ExitCode, say
from ticketing.operate.local.nodes import LocalNodes
from ticketing.operate.local.processes import NodeProcess, stop_nodes
from ticketing.operate.local.startup import WAIT_S, Startup
from ticketing.operate.process_control import caught_signals, in_terminal_foreground

_POLL_S = 0.1
_REQUEST_S = 0.4
"""Short, because a pending admin request delays the response to Ctrl-C."""


def run_in_foreground(local: LocalNodes, first: str | None = None) -> int:
    """Run the stopped nodes until a stop signal arrives or all have exited, and return the exit code.

    With `first`, start only that node and offer to start the others.
    """
    nodes: list[NodeProcess] = []
    with caught_signals() as signals:
        try:
            if first is not None:
                nodes += local.start([first], detach=False, cancelled=lambda: bool(signals))
                if nodes and not _offer_others(local, nodes[0], signals):
                    return nodes[0].exit_code()
            nodes += local.start(list(local.nodes), detach=False, cancelled=lambda: bool(signals))
            if nodes:
                return _supervise(local, nodes, signals)
        finally:
            # If other nodes keep running, give ours a moment to hand over leadership.
            stop_nodes(nodes, approval_s=0 if len(nodes) == len(local.configured) else 0.7)
    say("Every local node is already running.")
    Startup(local).wait([], WAIT_S)
    return ExitCode.DONE


def _supervise(local: LocalNodes, nodes: list[NodeProcess], signals: deque[int]) -> int:
    startup, leader = Startup(local, timeout_s=_REQUEST_S), None
    running = list(nodes)
    while running and not signals:
        if leader is None and (leader := startup.poll()):
            say(f"The cluster is serving, and {leader.place} is the leader. Press Ctrl-C to stop.")
        for node in [node for node in running if not node.running()]:
            running.remove(node)
            say(f"{node.name} exited with code {node.exit_code()}.")
        time.sleep(_POLL_S)
    return ExitCode.DONE if signals else max(node.exit_code() for node in nodes)


def _offer_others(local: LocalNodes, node: NodeProcess, signals: deque[int]) -> bool:
    """Return True when the user accepts, or False when the node exits. Until then, the node gets our signals."""
    offered = bool(others := local.stopped())
    if offered:
        say(f"Press Enter to start {', '.join(others)} in this terminal too, or n and Enter to decline.")
    while node.running():
        while signals:
            node.send(signals.popleft())
        # Reading the terminal from the background would stop this process.
        if offered and in_terminal_foreground() and select.select([sys.stdin], [], [], 0)[0]:
            answer = os.read(sys.stdin.fileno(), 1024)
            if answer and answer.strip().lower() in (b"", b"y", b"yes") and local.stopped():
                return True
            offered = False
        elif offered:
            # Once the others have started elsewhere, a stray Enter must not restart one of them later.
            offered = any(local.pid(name) is None for name in others)
        time.sleep(_POLL_S)
    return False
