"""Measure how soon a leaked token is refused after `token remove` starts, while one of three hosts is silent.

The silent node is frozen, so its ports accept connections and never respond. The time runs from the launch of the
command's process until both other nodes have closed a session of the token. The exit code is 1 if a trial takes more
than 2 s, or if the command fails.
"""

import argparse
import asyncio
import sys
import tempfile
import time
from pathlib import Path

from benchmarks.figure import Figure
from tests.support.cli_in_process import exported_secret
from tests.support.cluster import Cluster, NodeProcess, run_ticketing
from tests.support.wire import WireSession

LIMIT_S = 2.0
WITHIN_S = 60.0


async def trial(cluster: Cluster, name: str, silent: NodeProcess) -> tuple[float, float]:
    """Return the seconds until the token is refused, and until the command exits."""
    secret = exported_secret(cluster.folder, name)
    sessions = [
        await WireSession.open(node.client, secret, tls=node.tls(), within_s=WITHIN_S)
        for node in cluster.others(silent)
    ]
    await silent.pause()
    began = time.monotonic()
    command = asyncio.create_task(
        asyncio.to_thread(
            run_ticketing, "token", "remove", name, "--yes", folder=cluster.folder, within_s=WITHIN_S
        )
    )
    endings = await asyncio.wait_for(asyncio.gather(*(session.over for session in sessions)), WITHIN_S)
    refused_s = time.monotonic() - began
    done = await command
    exited_s = time.monotonic() - began
    silent.resume()
    for session in sessions:
        await session.close()
    if done.status or set(endings) != {"Eauth_failed"}:
        raise RuntimeError(f"the removal failed: {done}; the sessions ended with {endings}")
    return refused_s, exited_s


async def measure(folder: Path, trials: int) -> list[tuple[float, float]]:
    """Freeze a follower and the leader in turn."""
    cluster = Cluster(folder / "cluster", 3, ["--tls"])
    try:
        for number in range(trials):
            run_ticketing("token", "add", "--name", f"leaked-{number}", "--files-only", folder=cluster.folder)
        cluster.start()
        results = []
        for number in range(trials):
            leader = await cluster.wait_healthy(WITHIN_S)
            silent = leader if number % 2 else cluster.others(leader)[0]
            results.append(await trial(cluster, f"leaked-{number}", silent))
        return results
    finally:
        cluster.end()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--trials", type=int, default=6)
    with tempfile.TemporaryDirectory() as folder:
        refused, exited = zip(*asyncio.run(measure(Path(folder), parser.parse_args().trials)), strict=True)
    for figure in (
        Figure.median("The token is refused", refused, "s"),
        Figure.median("The command exits", exited, "s"),
    ):
        print(f"{figure.name}: {figure.shown()}")
    return int(max(refused) > LIMIT_S)


if __name__ == "__main__":
    sys.exit(main())
