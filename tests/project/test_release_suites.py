"""A changed page voids the results of the release suites that read it, and a repair those that can see it."""

import ast
import functools
import re
import subprocess
from importlib import import_module
from pathlib import Path

import pytest

from tests.support.needs import missing
from tests.support.runbook import commands
from tests.support.source_tree import PROJECT
from tests.support.suites import stages_of
from tools.release_areas import AREAS, sees
from tools.release_suites import SUITES, Suite

TESTS = PROJECT / "tests"
SOURCES = {
    "compiled": "protocol raft locks node server processes/e2e project/compiled",
    "simulator": "sim",
    "new-seeds": "sim",
    "models": "sim/spin",
    "mutants-match": "processes/chaos/mutants.py conformance/mutants.py",
    "systemd-and-compose": "deploy/lab/*.py",
    "compose-upgrade": "deploy/lab/test_compose_upgrade.py",
    "kubernetes.*": "deploy/lab/kubernetes",
    "machines": "deploy/lab/emulated",
    "imitated-mac": "macos server cli/inspect/test_form.py",
    "oldest-dependencies": "project/docs/test_first_steps.py",
}
"""For each pattern of suite names, what the Makefile runs in tests/."""
UNCHECKED = "ci|exhaustive-rest|released-.*|scale"
"""These depend on the whole manual, or run none of this checkout's tests."""


@functools.cache
def tracked(*pathspecs: str) -> set[str]:
    if not (PROJECT / ".git").exists():
        missing("this copy of the project is not a git checkout", optional=True)
    command = ["git", "-c", "safe.directory=*", "ls-files", "--", *pathspecs]
    return set(subprocess.check_output(command, cwd=PROJECT, text=True).splitlines())


def prose_voids(page: str, suite: Suite) -> bool:
    return any(page in tracked(*paths.split()) for paths in (suite.inputs, suite.pages) if paths)


def voids(page: str, suite: Suite) -> bool:
    return prose_voids(page, suite) or bool(suite.samples and page in tracked(*suite.samples.split()))


@functools.cache
def loaded_with(source: Path) -> set[Path]:
    """Return the test modules that a source names, and the conftest.py files above it."""
    text = source.read_text()
    modules = re.findall(r"tests\.([\w.]+)", text)
    for package, names in re.findall(r"from tests\.(\S+) import (\([^)]*|.*)", text):
        modules += [f"{package}.{name}" for name in re.findall(r"\w+", names)]
    files = {TESTS / (name.replace(".", "/") + end) for name in modules for end in (".py", "/__init__.py")}
    files |= {TESTS / folder / "conftest.py" for folder in source.relative_to(TESTS).parents}
    return set(filter(Path.is_file, files))


@functools.cache
def pages_named(source: Path) -> set[str]:
    """Return the pages that a source names by their path, or by a short name of support/runbook.py."""
    text = source.read_text()
    names = re.findall(r'"([\w/-]+\.\w+)"', text)
    paths = {folder + name for name in names for folder in ("", "docs/", "docs/guides/")}
    if re.search(r"runbook|\.follow\(", text):
        paths |= {f"docs/operations/{name}.md" for name in re.findall(r'[(=]\s*"([\w-]+)"', text)}
    return paths & tracked("*.md", "docs", "design", "benchmarks/tables")


def sources(suite: Suite) -> set[Path]:
    """Return the suite's tests, and the test modules that they load."""
    if suite.name.startswith("exhaustive-"):
        stage = suite.name.removeprefix("exhaustive-")
        found = {
            file for file in TESTS.rglob("test_*.py") if stage in stages_of(str(file.relative_to(TESTS)))
        }
    else:
        listed = " ".join(paths for names, paths in SOURCES.items() if re.fullmatch(names, suite.name))
        patterns = [path if path.endswith(".py") else f"{path}/**/*.py" for path in listed.split()]
        found = {file for pattern in patterns for file in TESTS.glob(pattern)}
    assert found, f"the tests of {suite.name} are unknown; add them to SOURCES"
    while new := {file for source in found for file in loaded_with(source)} - found:
        found |= new
    return found


@pytest.mark.parametrize(
    ("page", "others"),
    [
        ("design/raft.md", []),
        ("docs/operations/plan.md", []),
        ("docs/operations/compose.md", ["systemd-and-compose", "compose-upgrade"]),
        ("clients/rust/README.md", ["exhaustive-virtual", "exhaustive-deadlines"]),
    ],
)
def test_a_sample_voids_only_the_readers_of_its_page(page: str, others: list[str]) -> None:
    readers = {"ci", "exhaustive-rest", *others}
    expected = [suite.name for suite in SUITES if suite.name in readers]
    assert [suite.name for suite in SUITES if voids(page, suite)] == expected


def test_a_typo_in_the_readme_costs_under_twenty_minutes_beyond_ci() -> None:
    voided = [suite for suite in SUITES if prose_voids("README.md", suite) and suite.name != "ci"]
    assert [suite.name for suite in voided] == ["imitated-mac", "oldest-dependencies"]
    assert sum(suite.minutes for suite in voided) < 20


def test_raft_the_lock_table_recovery_and_the_stored_formats_carry_nothing() -> None:
    folders = ("raft", "locks", "node", "server", "protocol", "config", "inputs")
    sources = tracked(*(f"ticketing/{folder}/*.py" for folder in folders))
    writes = re.compile(r"import tomli_w|from ticketing\.durable import")
    sources |= {path for path in tracked("ticketing/*.py") if writes.search((PROJECT / path).read_text())}
    assert [path for path in sources if not all(sees(suite.name, [path]) for suite in SUITES)] == []


def test_the_areas_name_files_and_suites_that_exist() -> None:
    for patterns, suites in AREAS.items():
        assert [pattern for pattern in patterns.split() if not tracked(pattern)] == []
        for name in re.findall(r"(?:[^|(]|\([^)]*\))+", suites):
            assert any(re.fullmatch(name, suite.name) for suite in SUITES), name


def test_every_listed_page_exists() -> None:
    listed = {
        page.removeprefix(":!") for suite in SUITES for page in f"{suite.pages} {suite.samples}".split()
    }
    assert [page for page in listed if not any(PROJECT.glob(page))] == []


@pytest.mark.parametrize(
    "suite",
    [suite for suite in SUITES if not re.fullmatch(UNCHECKED, suite.name)],
    ids=lambda suite: suite.name,
)
def test_a_suite_lists_the_pages_that_its_tests_name(suite: Suite) -> None:
    unlisted = {page: file for file in sources(suite) for page in pages_named(file) if not voids(page, suite)}
    assert not unlisted, f"add these to the pages of {suite.name} in tools/release_suites.py"


def text_of(node: ast.expr | None, file: Path) -> str | None:
    """Return the value of a string literal or of a module's constant, and None for any other expression."""
    if isinstance(node, ast.Name) and node.id.isupper():
        return getattr(import_module(".".join(file.relative_to(PROJECT).with_suffix("").parts)), node.id)
    return node.value if isinstance(node, ast.Constant) and isinstance(node.value, str) else None


def test_the_sections_that_the_lab_follows_exist_with_the_commands_that_it_changes() -> None:
    """The lab itself would find a renamed heading only at a release, after booting its machines."""
    calls = [
        (file, *node.args)
        for file in TESTS.glob("deploy/lab/**/*.py")
        for node in ast.walk(ast.parse(file.read_text()))
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.func.attr == "follow"
    ]
    assert calls
    for file, page, title, *changes in calls:
        if (name := text_of(page, file)) and (heading := text_of(title, file)):
            lines = commands(name, heading)
            keys = [key for change in changes if isinstance(change, ast.Dict) for key in change.keys]
            for old in filter(None, (text_of(key, file) for key in keys)):
                assert any(old in line.command for line in lines), f"{name}, {heading!r} lacks {old!r}"
