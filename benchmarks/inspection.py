"""Run the inspecting commands against three nodes at their capacity, and fail if that causes an election."""

import argparse
import asyncio
import json
import sys
import time

import uvloop

from benchmarks.figure import Figure, print_figures
from benchmarks.rawclient import RawSession, connect
from benchmarks.sizing import acquire_frame, ask_many
from benchmarks.support.cluster import Serving, serving
from ticketing.operate.api_client.client import fetch_status
from ticketing.protocol import frames

LAST_LOCKS = 20
COMMANDS = {
    "clients --limit 0": "clients",
    "locks list --holder pod-1": "locks",
    "locks list --holder pod-1 --sort age": "locks",
    "locks list --holder pod-1 --sort lease": "locks",
    "locks history --holder pod-1": "events",
    "locks history --prefix stock/ --limit 1000": "events",
    "locks revoke --holder pod-1 --reason benchmark --yes": "grants",
    "events --limit 1": "message",
}
"""Each command, and the key of its JSON output that must not be empty."""


async def measure(cluster: Serving, locks: int, session_count: int) -> None:
    leader, access = cluster.leader.spec, cluster.dev.access()
    sessions: list[RawSession] = []
    while len(sessions) < session_count:
        for session in await asyncio.gather(*(connect(leader.client, cluster.token) for _ in range(50))):
            session.send(frames.encode_hello(b"shop pod-%d 1" % len(sessions)))
            sessions.append(session)
    await ask_many(sessions[0], locks - LAST_LOCKS, acquire_frame, answered=True)
    # The newest locks, so that every search for their holder must scan the whole table.
    await ask_many(sessions[1], LAST_LOCKS, lambda number: acquire_frame(locks + number), answered=True)
    before = await asyncio.to_thread(fetch_status, access, leader.admin)
    for command, key in COMMANDS.items():
        began_s = time.monotonic()
        words = (*command.split(), "--json", "--admin-config", str(cluster.dev.admin_config))
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-m", "ticketing", *words, stdout=asyncio.subprocess.PIPE
        )
        output, _ = await process.communicate()
        if process.returncode or not json.loads(output)[key]:
            raise RuntimeError(f"`ticketing {command}` failed: {output[:500]!r}")
        print_figures([Figure(command, time.monotonic() - began_s, "s")])
    after = await asyncio.to_thread(fetch_status, access, leader.admin)
    print_figures(
        [
            Figure("Locks at the end", after.locks.held or 0),
            Figure("Sessions at the end", after.sessions.open or 0),
            Figure("Stalls of the leader's event loop", after.loop.gaps - before.loop.gaps),
        ]
    )
    if not after.serving or after.raft.term != before.raft.term:
        raise RuntimeError("an election took place")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--locks", type=int, default=1_000_000)
    parser.add_argument("--sessions", type=int, default=10_000)
    options = parser.parse_args()
    with serving() as cluster:
        uvloop.run(measure(cluster, options.locks, options.sessions))


if __name__ == "__main__":
    main()
