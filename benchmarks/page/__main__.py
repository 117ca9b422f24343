"""Regenerate the tables and plots of the performance pages from a results file."""

import argparse
from pathlib import Path

from benchmarks.page import render
from benchmarks.results import FILE, Results


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--results", type=Path, default=FILE)
    render.write_pages(Results.read(parser.parse_args().results))


if __name__ == "__main__":
    main()
