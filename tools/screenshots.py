"""Regenerate docs/images/top.svg from a real temporary cluster: `make screenshots`."""

from __future__ import annotations

import asyncio
import re
import sys
from pathlib import Path

from ticketing.inputs.client_file import read_client_file
from ticketing.operate.local.cluster import DevCluster
from ticketing.operate.local.dev_load import Load
from ticketing.tui.live.app import TopApp
from ticketing.tui.reader import Reader
from ticketing.tui.state import DashboardState

FOLDER = Path(__file__).parents[1] / "docs" / "images"
SIZE = (124, 34)
WARM_UP_S = 24
"""Time for the sparklines to fill."""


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


async def draw(cluster: DevCluster) -> None:
    app = TopApp(Reader(cluster.access()), DashboardState())
    async with app.run_test(size=SIZE) as pilot:
        await pilot.pause(WARM_UP_S)
        (FOLDER / "top.svg").write_text(clean(app.export_screenshot(title="ticketing top")), "utf-8")
        print("docs/images/top.svg")


def main() -> int:
    FOLDER.mkdir(parents=True, exist_ok=True)
    with DevCluster(3) as cluster:
        cluster.wait_for(cluster.view, "the election of a leader")
        with Load(read_client_file(cluster.config)):
            asyncio.run(draw(cluster))
    return 0


if __name__ == "__main__":
    sys.exit(main())
