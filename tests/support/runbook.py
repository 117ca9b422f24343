"""Extract sections, commands and code blocks from the manual."""

import re
from typing import NamedTuple

from tests.support.source_tree import PROJECT

PAGES = PROJECT / "docs" / "operations"

_PROMPT = re.compile(r"^([a-z][a-z.]*)[$#] (.*)$", re.MULTILINE)
# Matching the code blocks too keeps their comments from counting as headings.
_BLOCK_OR_HEADING = re.compile(r"^```.*?^```|^(#+) ([^\n]*)", re.MULTILINE | re.DOTALL)


class Line(NamedTuple):
    """A command and the host in its prompt."""

    host: str
    command: str


def section(page, title=None):
    """Return the text under a heading of any level, with its subsections, or else the whole page.

    `page` is a path in the project, or a name in docs/operations without its `.md`.
    """
    text = (PROJECT / page if str(page).endswith(".md") else PAGES / f"{page}.md").read_text()
    if title is None:
        return text
    headings = [found for found in _BLOCK_OR_HEADING.finditer(text) if found[1]]
    named = [heading for heading in headings if heading[2] == title]
    assert len(named) == 1, f"{page} has {len(named)} headings named {title!r}"
    (start,) = named
    ends = (
        later.start() for later in headings[headings.index(start) + 1 :] if len(later[1]) <= len(start[1])
    )
    return text[start.end() : next(ends, None)]


def code_blocks(page, title, language):
    """Return a section's blocks in one language."""
    return re.findall(rf"```{language}\n(.*?)```", section(page, title), re.DOTALL)


def commands(page, title):
    """Return the commands in a section's console blocks."""
    lines = [Line(*found) for found in _PROMPT.findall("".join(code_blocks(page, title, "console")))]
    assert lines, f"{page} has no commands under {title!r}"
    return lines


def examples(page, heading=None, language="python"):
    """Return the code blocks of a page, or of one of its sections. A bare name is in docs/guides."""
    return code_blocks(page if "/" in page else f"docs/guides/{page}", heading, language)
