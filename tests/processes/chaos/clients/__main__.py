"""Run a longer campaign. It keeps its directory after a violation."""

import argparse
import shutil
import sys
import tempfile
from pathlib import Path

from tests.processes.chaos.clients.run import run

parser = argparse.ArgumentParser(prog="python -m tests.processes.chaos.clients", description=__doc__)
parser.add_argument("--seed", type=int, default=1)
parser.add_argument("--minutes", type=float, default=5)
options = parser.parse_args()
folder = Path(tempfile.mkdtemp(prefix="ticketing-clients-"))
violations, counts = run(folder, options.seed, options.minutes * 60)
print(*violations, dict(sorted(counts.items())), f"violations: {len(violations)}", sep="\n")
if violations:
    sys.exit(f"the histories, faults and logs are in {folder}")
shutil.rmtree(folder)
