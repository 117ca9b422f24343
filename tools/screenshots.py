"""Regenerate the pictures in docs/images from real temporary clusters: `make screenshots`."""

import asyncio
import contextlib
import io
import os
import re
import subprocess
import sys
import termios
from pathlib import Path
from random import Random

from rich.console import Console
from rich.text import Text

from ticketing import TicketBroker
from ticketing.common.inputs.client_file import read_client_file
from ticketing.operate.local.cluster import DevCluster
from ticketing.operate.local.dev_load import Load
from ticketing.tui.live.app import TopApp
from ticketing.tui.reader import Reader
from ticketing.tui.state import DashboardState

FOLDER = Path(__file__).parents[1] / "docs" / "images"
SIZE = (124, 34)
WARM_UP_S = 24
"""Time for the sparklines to fill."""
STATS = "locks stats staging --what-if-limit 4"
STATS_COLUMNS = 84
ARRIVALS = ((8, 1.5), (10, 3.5), (14, 1.0), (7, 4.0), (10, 1.2))
"""Seconds, and the jobs per second in them. Three permits serve 2.5 a second, so a queue forms twice."""


def clean(svg: str) -> str:
    """Remove web fonts, so that the image loads nothing from the network."""
    svg = re.sub(r"@font-face \{.*?\}\s*", "", svg, flags=re.DOTALL)
    svg = re.sub(
        r"font-family: ?[^;]*;",
        "font-family: 'DejaVu Sans Mono', Menlo, Consolas, monospace;",
        svg,
    )
    svg = svg.replace("<svg ", '<svg xml:space="preserve" ', 1)  # librsvg would drop leading spaces.
    return "\n".join(line.rstrip() for line in svg.splitlines()) + "\n"


def save(name: str, svg: str) -> None:
    (FOLDER / name).write_text(clean(svg), "utf-8")
    print(f"docs/images/{name}")


def draw_top(cluster: DevCluster) -> None:
    async def watch() -> str:
        app = TopApp(Reader(cluster.access()), DashboardState())
        async with app.run_test(size=SIZE) as pilot:
            await pilot.pause(WARM_UP_S)
            return app.export_screenshot(title="ticketing top")

    with Load(read_client_file(cluster.config)):
        save("top.svg", asyncio.run(watch()))


def draw_stats(cluster: DevCluster) -> None:
    asyncio.run(share_staging(cluster.config))
    shown = in_terminal(*STATS.split(), "--config", str(cluster.home))
    console = Console(file=io.StringIO(), record=True, width=STATS_COLUMNS)
    console.print(Text.from_ansi(shown.replace("\r\n", "\n").strip("\n")))
    save("stats.svg", console.export_svg(title=f"ticketing {STATS}"))


async def share_staging(config: Path) -> None:
    """Run jobs that arrive at random, and each need one of three staging environments."""
    random = Random(1)

    async def job(work_s: float) -> None:
        async with broker.semaphore("staging", 3):
            await asyncio.sleep(work_s)

    async with TicketBroker.from_config(config) as broker, asyncio.TaskGroup() as jobs:
        for seconds, rate in ARRIVALS:
            for _ in range(round(seconds * rate)):
                jobs.create_task(job(random.uniform(0.8, 1.6)))
                await asyncio.sleep(random.uniform(0, 2 / rate))


def in_terminal(*words: str) -> str:
    """Return what a `ticketing` command writes to a terminal."""
    screen, device = os.openpty()
    termios.tcsetwinsize(device, (50, STATS_COLUMNS))
    environment = {"TERM": "xterm-256color", "COLORTERM": "truecolor", "LANG": "C.UTF-8"}
    command, output = [sys.executable, "-m", "ticketing", *words], b""
    with subprocess.Popen(command, stdout=device, env=environment) as process:
        os.close(device)
        with io.FileIO(screen) as reader, contextlib.suppress(OSError):  # Linux ends with EIO.
            while chunk := reader.read(1 << 16):
                output += chunk
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, command)
    return output.decode()


PICTURES = {"top": draw_top, "stats": draw_stats}


def main(names: list[str]) -> int:
    if unknown := set(names) - set(PICTURES):
        sys.exit(f"there is no picture named {min(unknown)}; choose from {', '.join(PICTURES)}")
    FOLDER.mkdir(parents=True, exist_ok=True)
    for name in names or PICTURES:
        with DevCluster(3) as cluster:
            cluster.wait_for(cluster.view, "the election of a leader")
            PICTURES[name](cluster)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
