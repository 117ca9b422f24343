"""The results file, which records the machine and every measurement. The tables are derived from it."""

import contextlib
import json
import os
import platform
import re
import subprocess
import time
from pathlib import Path
from typing import Any

from benchmarks.figure import Figure
from benchmarks.systems.processes import PROJECT
from benchmarks.systems.system import first_line

FILE = Path("benchmarks/tables/results.json")
KINDS = (
    "runs",
    "conditions",
    "failovers",
    "figures",
    "rushes",
    "sales",
    "pauses",
    "replicated",
    "gaps",
    "operations",
)


class Results:
    """Flat records, each marked with the part of the report that made it."""

    def __init__(self, content: dict[str, Any] | None = None) -> None:
        self.content = content or {"versions": {}, "finished": {}}
        for kind in KINDS:
            self.content.setdefault(kind, [])
        self.versions: dict[str, str] = self.content["versions"]
        """Of third-party systems."""

    @classmethod
    def read(cls, path: Path) -> Results:
        return cls(json.loads(path.read_text()))

    def write(self, path: Path) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        lines = [f'"{name}": {_rows(content)}' for name, content in self.content.items()]
        path.write_text("{\n" + ",\n".join(lines) + "\n}\n")

    def add(self, kind: str, part: str, record: dict[str, Any]) -> None:
        self.content[kind].append({"part": part, **record})

    def add_figure(self, part: str, figure: Figure) -> None:
        self.add("figures", part, figure._asdict())

    def grouped(self, kind: str, *fields: str) -> dict[tuple[Any, ...], list[dict[str, Any]]]:
        """Return the records of a kind by their values of these fields, in order of first appearance."""
        groups: dict[tuple[Any, ...], list[dict[str, Any]]] = {}
        for record in self.content[kind]:
            groups.setdefault(tuple(record[field] for field in fields), []).append(record)
        return groups

    def forget(self, part: str) -> None:
        """Drop the results of a part before repeating it."""
        for kind in KINDS:
            self.content[kind] = [record for record in self.content[kind] if record["part"] != part]
        self.content["finished"].pop(part, None)

    def finish(self, part: str) -> None:
        """Record that a part is complete, and when and where it ran."""
        self.content["finished"][part] = machine()


def _rows(content: Any) -> str:
    """Serialize a list with one element per line, for readable diffs."""
    if not isinstance(content, list):
        return json.dumps(content)
    return "[\n" + ",\n".join(json.dumps(one) for one in content) + "\n]"


def machine() -> str:
    """Describe the date, the commit and this machine."""
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    cpu, commit = model[1] if model else platform.machine(), "unknown"
    with contextlib.suppress(OSError, subprocess.CalledProcessError):
        commit = first_line("git", "-C", str(PROJECT), "rev-parse", "--short", "HEAD")
    return (
        f"{time.strftime('%Y-%m-%d', time.gmtime())}, commit {commit}: {os.cpu_count()} cores ({cpu}),"
        f" Linux {platform.release()}, Python {platform.python_version()}"
    )
