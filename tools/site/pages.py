"""Convert the manual's plain Markdown to the dialect of the site generator."""

import re
import textwrap
from collections.abc import Callable

_FENCED = re.compile(r"(^```.*?^```)", re.MULTILINE | re.DOTALL)
_LINK = re.compile(r"(?<=\]\()(?!https?:)[^)\s#]+")
_TABS = re.compile(r"^<!-- tabs -->\n(.*?)^<!-- end tabs -->$", re.MULTILINE | re.DOTALL)
_NESTED_ITEM = re.compile(r"^ {2,3}(?=(?:-|\d+\.) )", re.MULTILINE)


def links(text: str) -> list[str]:
    """Return the paths of a page's relative links, without their anchors."""
    return _LINK.findall(_FENCED.sub("", text))


def navigation(index: str) -> dict[str, list[str]]:
    """Map each section of the index to the pages that it is the first to link to."""
    sections: dict[str, list[str]] = {}
    seen = set()
    for section in index.split("\n## ")[1:]:
        pages = [link for link in dict.fromkeys(links(section)) if link.endswith(".md") and link not in seen]
        seen.update(pages)
        sections[section.partition("\n")[0]] = pages
    return sections


def convert(text: str, relink: Callable[[str], str]) -> str:
    """Return a page as the generator needs it, with `relink` applied to the path of each relative link."""
    parts = _FENCED.split(text)
    # Python-Markdown nests a list only at four spaces.
    parts[::2] = [
        _NESTED_ITEM.sub("    ", _LINK.sub(lambda link: relink(link[0]), part)) for part in parts[::2]
    ]
    # Rust's documentation tests add attributes to the language, as in "rust,no_run".
    parts[1::2] = [re.sub(r"\A(```\w+),.*", r"\1", part) for part in parts[1::2]]
    return _TABS.sub(lambda group: _tabs(group[1]), "".join(parts))


def _tabs(group: str) -> str:
    """Turn each `###` section into a tab."""
    before, *sections = re.split(r"^### (.*)\n", group, flags=re.MULTILINE)
    tabs = zip(sections[::2], sections[1::2], strict=True)
    return before + "".join(f'=== "{title}"\n{textwrap.indent(body, "    ")}' for title, body in tabs)
