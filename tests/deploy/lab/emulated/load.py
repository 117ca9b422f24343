"""Two workers that contend for one key through every outage, and record each call.

`python -m tests.deploy.lab.emulated.load CLIENT_TOML HISTORY` runs them until SIGTERM.
"""

import asyncio
import contextlib
import signal
import subprocess
import sys
from pathlib import Path

from tests.processes.workload.load import Progress
from tests.processes.workload.workers import FINISH_S, Profile, Workload
from tests.support.cluster import PROJECT, die_with_parent, environment

_PROFILE = Profile({"acquire_and_release": 9, "long": 1}, workers=2, keys=1, pause_s=0.5)
"""Unlike those of `STEADY`, these actions accept that the cluster does not answer."""


@contextlib.contextmanager
def under_load(ops, folder):
    """Run the workers on the network of `ops` during the block, then check their history."""
    files = ("client.toml", "ca/ca.pem")
    (folder / "ca").mkdir()
    for name in files:
        (folder / name).write_bytes(ops.path(f"/root/ticketing-cluster/{name}").read_bytes())
    history = folder / "history.jsonl"
    history.touch()
    command = [*ops.network.prefix(ops.name), sys.executable, "-m", __name__, folder / files[0], history]
    progress = Progress(history)
    with subprocess.Popen(command, cwd=PROJECT, env=environment(), preexec_fn=die_with_parent) as process:
        try:
            yield progress
            process.terminate()
            assert process.wait(2 * FINISH_S) == 0
        finally:
            process.kill()
    progress.check()


async def _main(client_file, history):
    async def sell(_keys, _token):
        """There is no database. The history shows whether the fencing tokens rise."""

    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    async with Workload("load", client_file, history, _PROFILE, sell=sell).running():
        await stop.wait()


if __name__ == "__main__":
    asyncio.run(_main(*map(Path, sys.argv[1:])))
