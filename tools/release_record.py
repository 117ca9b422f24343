"""The record of the release check: each suite's result, and a hash of the files for which that result holds."""

from __future__ import annotations

import contextlib
import functools
import hashlib
import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NotRequired, TypedDict

from tools.release_suites import SEARCHED, Suite

RECORD = Path("tests/release-checks.json")
PASSED, FAILED = "passed", "FAILED"
_SAMPLE = re.compile(rb"^ *```.*?^ *```|^ {4}[^\n]*", re.MULTILINE | re.DOTALL)
_NOT_INPUTS = (f":!{RECORD}", f":!{SEARCHED}")


class Carry(TypedDict):
    """A commit over which a maintainer carried a result."""

    commit: str
    reason: str


class Entry(TypedDict):
    """One suite's latest result."""

    result: str
    inputs: str
    seconds: int
    release: NotRequired[str]
    """The version for which `attempts` and `failures` count the suite's finished runs."""
    attempts: NotRequired[int]
    failures: NotRequired[int]
    carried: NotRequired[list[Carry]]


def git(*words: str, index: str | None = None) -> bytes:
    """Run git, with another index than the checkout's if one is given."""
    return subprocess.check_output(
        ["git", *words], env=os.environ | ({"GIT_INDEX_FILE": index} if index else {})
    )


@contextlib.contextmanager
def index_of(commit: str) -> Iterator[str]:
    """Provide an index with the files of a commit."""
    with TemporaryDirectory() as folder:
        index = str(Path(folder, "index"))
        git("read-tree", commit, index=index)
        yield index


def is_committed(suite: Suite) -> bool:
    """Return whether none of the suite's files has a change that is not committed."""
    lists = (suite.inputs, suite.pages, suite.samples)
    return not any(
        git("status", "--porcelain", "--", *paths.split(), *_NOT_INPUTS) for paths in lists if paths
    )


def digest(suite: Suite, index: str | None = None) -> str:
    """Return a hash of the suite's command, inputs and pages."""
    content = _listing(suite.inputs, index) + pages_of(suite, index) + suite.command.encode()
    return hashlib.sha256(content).hexdigest()[:12]


def pages_of(suite: Suite, index: str | None = None) -> bytes:
    """Return a value that changes with any part of the manual that the suite depends on."""
    lines = _listing(suite.samples, index).splitlines()
    return _listing(suite.pages, index) + b"".join(map(_samples, lines))


def _listing(pathspecs: str, index: str | None) -> bytes:
    return (
        git("ls-files", "--stage", "--", *pathspecs.split(), *_NOT_INPUTS, index=index) if pathspecs else b""
    )


@functools.cache
def _samples(line: bytes) -> bytes:
    """Return the path and the code blocks of the page in a line of a listing. Any other file counts as a whole."""
    if not line.endswith(b".md"):
        return line
    _mode, blob, _stage, path = line.split(maxsplit=3)
    blocks = _SAMPLE.findall(git("cat-file", "blob", blob.decode()))
    return b"\n".join([path, *blocks]) if blocks else b""


def recorded() -> dict[str, Entry]:
    """Return the entries by their suites' names."""
    try:
        return json.loads(RECORD.read_bytes()) if RECORD.exists() else {}
    except ValueError as error:
        sys.exit(
            f"Cannot read {RECORD}: {error}. Restore it from git, or delete it to run every suite again."
        )


def record(name: str, entry: Entry) -> None:
    """Replace one suite's entry."""
    entries = recorded() | {name: entry}
    lines = [f"  {json.dumps(each)}: {json.dumps(found)}" for each, found in entries.items()]
    draft = Path("build", RECORD.name)
    draft.parent.mkdir(exist_ok=True)
    draft.write_text("{\n" + ",\n".join(sorted(lines)) + "\n}\n")
    draft.replace(RECORD)


def count_attempts(name: str, release: str) -> tuple[int, int]:
    """Return how often a suite has finished for this release, and how often it failed."""
    entry = recorded().get(name)
    if entry is None or entry.get("release") != release:
        return 0, 0
    return entry["attempts"], entry["failures"]
