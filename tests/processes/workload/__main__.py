"""The client program: `python -m tests.processes.workload NAME CLIENT_TOML HISTORY SEED [DATABASE]`.

With a database it runs the `CHAOS` profile. Without one it runs `STEADY` and keeps a few locks throughout. SIGHUP
reloads the client file, as a redeployed application would. On SIGTERM the workers finish their actions and exit.
"""

import asyncio
import contextlib
import signal
import sys
import warnings
from pathlib import Path

from tests.processes.workload.ledger import seller
from tests.processes.workload.workers import CHAOS, STEADY, Workload

KEPT = 10


async def main(name: str, client_file: str, history: str, seed: str, dsn: str = "") -> None:
    warnings.simplefilter("ignore", ResourceWarning)  # tickets are abandoned on purpose
    signals: asyncio.Queue[int] = asyncio.Queue()
    for number in (signal.SIGHUP, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, signals.put_nowait, number)
    async with seller(dsn, name) if dsn else contextlib.nullcontext() as sell:
        profile = CHAOS if dsn else STEADY._replace(workers=4, keys=2, lease=5, wait=10, pause_s=0.04)
        workload = Workload(name, Path(client_file), Path(history), profile, seed, sell)
        async with workload.running():
            if not dsn:
                await workload.keep(KEPT, within_s=60)
            while await signals.get() == signal.SIGHUP:
                await workload.reopen()
            await workload.release_kept()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
