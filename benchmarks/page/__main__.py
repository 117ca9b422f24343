"""Regenerate the tables and plots of the performance pages from a results file."""

import argparse
from pathlib import Path

from benchmarks.page import render
from benchmarks.results import FILE, Results
from benchmarks.systems.processes import PROJECT

DOCS = PROJECT / "docs"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--results", type=Path, default=FILE)
    results = Results.read(parser.parse_args().results)
    for page in (DOCS / "performance.md", DOCS / "performance" / "details.md"):
        page.write_text(render.with_blocks(page.read_text(), results))
    (DOCS / "images" / "throughput.svg").write_text(render.throughput_plot(results))
    (DOCS / "images" / "open-loop.svg").write_text(render.open_loop_plot(results))
    print(render.goals(results))


if __name__ == "__main__":
    main()
