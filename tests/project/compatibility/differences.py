"""Compares the list of differences from the last release with that release's tests, and with the changelog."""

import re
import xml.etree.ElementTree as ET
from collections import Counter
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Literal

import msgspec

FILE = Path(__file__).with_suffix(".toml")


class Break(msgspec.Struct, forbid_unknown_fields=True):
    """A deliberate change that a program of the last release's manual notices."""

    step: str
    """The heading of its upgrade step in the changelog."""
    gain: str
    removes: list[str] = []
    """Lines of `released.txt` and `released_jvm.txt`."""


class Explained(msgspec.Struct, forbid_unknown_fields=True):
    kind: Literal["private name", "message for people", "earlier release", "addition", "break"]
    why: str
    """For a break, its `step`."""
    file: str


class Failure(Explained):
    """Cases of pytest that must fail, each with the text `error` in its report."""

    tests: list[str]
    """Names of cases, in which `*` stands for any text. Only `*` alone names a file that cannot be imported."""
    error: str


class Edit(Explained):
    """A change to a released test, without which it would not compile or would stop before its other checks.

    Its `file` may be a glob.
    """

    old: str
    new: str


class Differences(msgspec.Struct, forbid_unknown_fields=True):
    skips: list[str] = []
    failures: list[Failure] = []
    edits: list[Edit] = []
    breaks: list[Break] = []

    @property
    def removed(self) -> set[str]:
        return {line for each in self.breaks for line in each.removes}

    def compare_steps(self, changelog: str) -> list[str]:
        """Return a problem for each break and upgrade step that lacks the other. `changelog` is a release's entry."""
        section = changelog.partition("\n### Upgrade steps\n")[2].partition("\n### ")[0]
        steps = Counter(re.findall(r"^#### (.*)", section, re.MULTILINE))
        breaks = Counter(each.step for each in self.breaks)
        named = {each.why for each in (*self.failures, *self.edits) if each.kind == "break"}
        return [
            *(f"the changelog lacks the upgrade step {step!r}" for step in breaks - steps),
            *(
                f"{FILE.name} lacks the break {step!r}"
                for step in sorted({*(steps - breaks), *named - {*breaks}})
            ),
        ]

    def edit(self, tree: Path, project: Path) -> list[str]:
        """Edit the released tests in `tree`, and return a problem for each stale entry."""
        problems = []
        for each in self.edits:
            files = [file for file in tree.glob(each.file) if each.old in _read(file)]
            if not files:
                problems.append(f"stale entry: the released {each.file} does not contain {each.old!r}")
            elif any(each.old in _read(project / file.relative_to(tree)) for file in files):
                problems.append(f"stale entry: the current {each.file} still works with {each.old!r}")
            else:
                for file in files:
                    file.write_text(_read(file).replace(each.old, each.new))
        return problems

    def judge(self, report: Path, folders: list[str]) -> list[str]:
        """Return the problems in pytest's JUnit report. Every listed test in `folders` must have run."""
        expected = [(f"{_module(each.file)}::{test}", each) for each in self.failures for test in each.tests]
        problems, ran, matched = [], False, set()
        for case in ET.parse(report).iter("testcase"):
            module, test = case.get("classname"), case.get("name")
            name = f"{module}::{test}" if module else f"{test}::"
            if (skip := case.find("skipped")) is not None:
                if skip.get("message") not in self.skips:
                    problems.append(f"{name} could not run: {skip.get('message')}")
                continue
            ran = True
            entries = [(pattern, each) for pattern, each in expected if _matches(pattern, name)]
            matched |= {pattern for pattern, _ in entries}
            errors = [each.text or "" for each in case if each.tag in ("failure", "error")]
            if entries and not errors:
                problems.append(f"stale entry: {name} passes")
            elif not all(any(each.error in error for _, each in entries) for error in errors):
                problems.append(f"{name} has a failure that the list does not explain")
        for pattern, each in expected:
            if pattern not in matched and any(map(Path(each.file).is_relative_to, folders)):
                problems.append(f"stale entry: {pattern} did not run")
        return problems if ran else [*problems, "pytest ran no test"]


def read_differences() -> Differences:
    return msgspec.toml.decode(FILE.read_bytes(), type=Differences)


def _module(file: str) -> str:
    return file.removesuffix(".py").replace("/", ".")


def _matches(pattern: str, name: str) -> bool:
    return fnmatchcase(name, pattern.replace("[", "[[]"))  # Brackets enclose a case's parameters.


def _read(file: Path) -> str:
    return file.read_text() if file.exists() else ""
