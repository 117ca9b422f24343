"""Coverage-guided fuzzing of the parsers with atheris (`pip install atheris`).

Usage: python -m tests.processes.hostile.fuzz [--seconds N] [PARSER...]

Each parser runs in its own process. Add any failing input to the examples in `parsers.py`.
"""

import argparse
import subprocess
import sys
import tempfile
from pathlib import Path

lazy import atheris

lazy from tests.processes.hostile import parsers

LENGTH_MAX = 4_096


def fuzz_one(name: str, seconds: int, corpus: Path) -> None:
    """Does not return: libFuzzer ends the process."""
    with atheris.instrument_imports(include=["ticketing", "tests.processes.hostile.parsers"]):
        examples = parsers.EXAMPLES[name]  # This first use of the name imports the parsers.
    for number, example in enumerate(examples):
        (corpus / f"example-{number}").write_bytes(example)
    options = [f"-max_total_time={seconds}", f"-max_len={LENGTH_MAX}", "-verbosity=0", "-print_final_stats=1"]
    atheris.Setup([sys.argv[0], *options, f"-artifact_prefix={name}-", str(corpus)], parsers.PARSERS[name])
    atheris.Fuzz()


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.processes.hostile.fuzz")
    parser.add_argument("--seconds", type=int, default=300, help="all parsers together")
    parser.add_argument("--corpus", type=Path, help=argparse.SUPPRESS)
    parser.add_argument("parsers", nargs="*")
    options = parser.parse_args()
    if options.corpus is not None:
        fuzz_one(options.parsers[0], options.seconds, options.corpus)
    names = options.parsers or list(parsers.PARSERS)
    failed = []
    for name in names:
        with tempfile.TemporaryDirectory() as corpus:
            share = str(max(1, options.seconds // len(names)))
            words = [
                sys.executable,
                "-m",
                "tests.processes.hostile.fuzz",
                "--seconds",
                share,
                "--corpus",
                corpus,
                name,
            ]
            done = subprocess.run(words, capture_output=True, text=True, check=False)
        executed = [line for line in done.stderr.splitlines() if "number_of_executed_units" in line]
        print(f"{name}: {'failed' if done.returncode else 'nothing found'} {' '.join(executed)}", flush=True)
        if done.returncode:
            failed.append(name)
            print(done.stderr[-4_000:])
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
