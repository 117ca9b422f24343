"""Extract the commands from the pages in docs/operations."""

from __future__ import annotations

import re
from typing import NamedTuple

from tests.support.source_tree import PROJECT

PAGES = PROJECT / "docs" / "operations"

_PROMPT = re.compile(r"^(?P<host>[a-z][a-z.]*)[$#] (?P<command>.*)$")


class Line(NamedTuple):
    """A command and the host in its prompt."""

    host: str
    command: str


def sections(text: str) -> dict[str, list[Line]]:
    """Map each `##` heading to the commands in its console blocks."""
    found: dict[str, list[Line]] = {}
    title, inside = "", False
    for row in text.splitlines():
        if row.startswith("```"):
            inside = row == "```console"
        elif not inside and row.startswith("## "):
            title = row[3:]
        elif inside and (prompt := _PROMPT.match(row)):
            found.setdefault(title, []).append(Line(prompt["host"], prompt["command"]))
    return found


def read_page(name):
    found = sections((PAGES / f"{name}.md").read_text())
    assert found, f"{name}.md has no commands to run"
    return found


def code_blocks(page, title, language):
    """Return the blocks in one language under a `##` heading."""
    section = page.read_text().split(f"\n## {title}\n")[1].split("\n## ")[0]
    return re.findall(rf"^```{language}\n(.*?)^```", section, re.MULTILINE | re.DOTALL)


def examples(page, heading=None, language="python"):
    """Return the code blocks of a page, or of one of its sections. A bare name is in docs/guides."""
    text = (PROJECT / ("" if "/" in page else "docs/guides") / page).read_text()
    if heading:
        text = text.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(rf"```{language}\n(.*?)```", text, re.DOTALL)
