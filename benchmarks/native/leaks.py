"""Check that the native libraries' memory does not grow with the number of locks that they have taken."""

import argparse
import sys

from benchmarks.native.measure import start
from benchmarks.native.plan import LANGUAGES
from benchmarks.native.worker import Worker
from benchmarks.systems.ours import Standalone

CALLERS, READINGS = 256, 10
GROWTH_MAX_MIB = 4
"""Over a million pairs, a leak of 8 bytes for each exceeds this."""


def heap_mib(worker: Worker, pairs: int) -> float:
    """Return the live heap after this many more pairs."""
    worker.begin(pairs=pairs)
    return worker.result()["heap_bytes"] / 2**20


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--pairs", type=int, default=1_000_000, help="of each library")
    pairs = parser.parse_args().pairs
    for language in LANGUAGES:
        library = language.rows[0]
        with Standalone() as node, start(library.client, language.build(), node, CALLERS) as worker:
            readings = [heap_mib(worker, pairs // READINGS) for _ in range(READINGS)]
        print(f"{library.title}, MiB:", *(f"{mib:.2f}" for mib in readings), flush=True)
        if readings[-1] - readings[0] > GROWTH_MAX_MIB:
            sys.exit(
                f"The {library.title} leaks: its heap grew by over {GROWTH_MAX_MIB} MiB. Profile its memory."
            )


if __name__ == "__main__":
    main()
