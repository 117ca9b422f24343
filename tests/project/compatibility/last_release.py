"""Runs the last release's own tests against this checkout's code (tests/README.md#the-last-releases-tests)."""

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

from tests.project.compatibility.differences import FILE, Differences, read_differences
from tests.support.cluster import PROJECT, checkout
from tests.support.releases import LAST_RELEASE


class Part(NamedTuple):
    targets: str = ""
    """The make targets that build a library and run its own tests."""
    folders: str = ""
    """What pytest runs afterwards."""
    workers: int = 2


PARTS = {
    "commands": Part(folders="tests/cli tests/operate"),
    "interfaces": Part(folders="tests/gateway tests/admin tests/server/admin tests/config"),
    "python": Part(folders="tests/client tests/testing tests/libraries/frameworks"),
    "fencing": Part("mysqlclient", "tests/fencing"),
    "rust": Part("unit-rust"),
    "typescript": Part("build-typescript unit-typescript", "tests/libraries/typescript"),
    "go": Part("build-go unit-go", "tests/libraries/go"),
    "jvm": Part("unit-jvm", "tests/libraries/jvm"),
    "conformance": Part("build-libraries", "tests/conformance", workers=1),  # These have real deadlines.
}

_RELEASED = re.compile(
    r"(tests|docs|examples|benchmarks|tools)/.*|.*\.md"
    r"|clients/(?!rust/src/core/)(.*/(tests?|examples|scripted)/.*|.*/driver/.*\.(go|java)|.*_test\.go)"
)
"""The tests, their drivers, and the pages and examples that they run. All other files come from this checkout.

So do the tests of Rust's core, which call nothing that a program can call.
"""


def assemble(tree: Path) -> None:
    """Replace `tree` with a mixture of the released tests and this checkout's code."""
    shutil.rmtree(tree, ignore_errors=True)
    git = ["git", "-c", "safe.directory=*", "-C", PROJECT]
    # The tests read still older releases from the history.
    subprocess.run([*git, "clone", "--quiet", "--shared", "--no-checkout", ".", tree], check=True)
    released = checkout(LAST_RELEASE, "./")
    old = [str(file.relative_to(released)) for file in released.rglob("*")]
    new = subprocess.check_output([*git, "ls-files", "-zco", "--exclude-standard"], text=True).split("\0")
    for name in {*old, *new}:
        source = (released if _RELEASED.fullmatch(name) else PROJECT) / name
        if source.is_file():
            (tree / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(source, tree / name)
    # Today's tests inside the crate read the sections of example bytes that the release lacks.
    for file in tree.glob("tests/protocol/golden*.json"):
        today = json.loads((PROJECT / file.relative_to(tree)).read_bytes())
        file.write_text(json.dumps(today | json.loads(file.read_bytes())))
    # Without this link, Rust's tests of real clusters find no command, and pass without running.
    (tree / ".venv").symlink_to(sys.prefix)
    # The old samples must ask for the new packages.
    subprocess.run([sys.executable, "-m", "tools.version"], cwd=tree, stdout=subprocess.DEVNULL, check=True)


def run(part: Part, tree: Path, differences: Differences, selection: list[str]) -> list[str]:
    """Run a part in `tree`, and return its problems. A `selection` of pytest's arguments replaces its folders."""
    environment = os.environ | {"TICKETING_TESTS_COMPLETE": "1", "TICKETING_TESTS_STRICT": "1"}
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    # Without a stamp, make does not install the tree into the caller's virtual environment.
    make = ["make", "VENV=.venv", "STAMP=", *part.targets.split()]
    if part.targets and subprocess.call(make, cwd=tree, env=environment):
        return [f"`make {part.targets}` failed, and its output is above"]
    if not part.folders:
        return []
    report = tree / "report.xml"
    pytest = [sys.executable, "-m", "pytest", "-q", "--tb=short", f"--junitxml={report}"]
    pytest += ["--continue-on-collection-errors"]
    pytest += ["--dist=loadfile", f"--numprocesses={part.workers}", *(selection or part.folders.split())]
    code = subprocess.call(pytest, cwd=tree, env=environment)
    if code not in (0, 1) or not report.exists():
        return [f"pytest could not run the tests, and exited with {code}"]
    return differences.judge(report, [] if selection else part.folders.split())


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("part", choices=PARTS)
    parser.add_argument("selection", nargs=argparse.REMAINDER, help="paths and options for pytest")
    arguments = parser.parse_args()
    tree = PROJECT / "build/releases/tests"
    differences = read_differences()
    assemble(tree)
    problems = differences.edit(tree, PROJECT) or run(
        PARTS[arguments.part], tree, differences, arguments.selection
    )
    for problem in problems:
        print(f"FAILED {problem}")
    if problems:
        print(
            f"The tests are in {tree}. Undo an accidental break, and explain any other difference in {FILE}."
        )
        return 1
    print(f"These tests of {LAST_RELEASE} found no accidental break. {FILE.name} explains any failure above.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
