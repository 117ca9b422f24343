"""A sample that writes is in `listed/`, with its test against a frozen holder or the reason why it needs none.

An entry has the `file`, some text that the sample `contains`, and one of `test`, `reason` and `unsafe = true`. A source
file is one sample, and needs no `contains`. A code block that begins with "From examples/" is a part of that example.
"""

import os
import re
import tomllib
from pathlib import Path

import pytest

from tests.fencing.samples.published import samples
from tests.support.source_tree import PROJECT

PAGES = (
    "README.md",
    "docs/**/*.md",
    "clients/*/*.md",
    "clients/jvm/*/*.md",
    "examples/*.md",
    "examples/*/*.md",
)
SOURCES = {".py", ".go", ".rs", ".java", ".kt", ".ts", ".mts", ".js", ".mjs", ".sh"}
BUILT = {"node_modules", "target", "generated", ".venv"}
WRITES = re.compile(
    r"\b(INSERT|UPDATE|DELETE FROM|REPLACE INTO|HSET)\b"
    r"|(?i:\.(insert|update|upsert|put_|find_one_and_|persist)\w*\(|\bsave\w*\(|fenced_?transaction\w*\(|advance_?marks?\w*\()"
    r"|\bfenc(ed|ing)\.\w+\(|objects\.\w*create\(|FENCING_TOKEN"
)
LISTS = {
    path.stem: tomllib.loads(path.read_text())["sample"]
    for path in sorted(Path(__file__).with_name("listed").glob("*.toml"))
}


def published_files():
    for pattern in PAGES:
        yield from PROJECT.glob(pattern)
    for folder, children, names in os.walk(PROJECT / "examples"):
        children[:] = set(children) - BUILT
        for path in (Path(folder, name) for name in names):
            compiled = path.suffix == ".mjs" and path.with_suffix(".mts").exists()
            if path.suffix in SOURCES and not compiled:
                yield path


def matches(entry):
    return [text for text in samples(PROJECT / entry["file"]) if entry.get("contains", "") in text]


def test_every_sample_that_writes_is_listed():
    listed = {text for entries in LISTS.values() for entry in entries for text in matches(entry)}
    unlisted = [
        f"{path.relative_to(PROJECT)}: {line.strip()}"
        for path in published_files()
        for text in samples(path)
        if text not in listed and (line := next(filter(WRITES.search, text.splitlines()), None))
    ]
    assert not unlisted, "\n".join(["add these samples to tests/fencing/samples/listed:", *unlisted])


@pytest.mark.parametrize("language", LISTS)
def test_every_entry_names_one_sample_and_its_test_or_reason(language):
    for entry in LISTS[language]:
        found = matches(entry)
        assert len(found) == 1, f"{len(found)} samples match {entry}"
        assert sum(bool(entry.get(key)) for key in ("test", "reason", "unsafe")) == 1, entry
        if "test" in entry:
            path, *_, name = entry["test"].split("::")
            assert f"def {name}(" in (PROJECT / path).read_text(), f"the test of {entry} does not exist"
        if "unsafe" in entry:
            assert "Unsafe" in found[0].splitlines()[0], f"the first line of {entry} must say 'Unsafe'"
