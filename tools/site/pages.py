"""Convert the manual's plain Markdown to the dialect of the site generator."""

import re
from collections.abc import Callable

_FENCED = re.compile(r"(^```.*?^```)", re.MULTILINE | re.DOTALL)
_LINK = re.compile(r"(?<=\]\()(?!https?:)[^)\s#]+")
_NESTED_ITEM = re.compile(r"^ {2,3}(?=(?:-|\d+\.) )", re.MULTILINE)


def links(text: str) -> list[str]:
    """Return the paths of a page's relative links, without their anchors."""
    return _LINK.findall(_FENCED.sub("", text))


def navigation(contents: str) -> dict[str, dict[str, str]]:
    """Map each section of the table of contents to the titles and paths of its links."""
    sections = (section.partition("\n") for section in contents.split("\n## ")[1:])
    return {title: dict(re.findall(r"\[(.+?)\]\((.+?)\)", body)) for title, _, body in sections}


def convert(text: str, relink: Callable[[str], str]) -> str:
    """Return a page as the generator needs it, with `relink` applied to the path of each relative link."""
    parts = _FENCED.split(text)
    # Python-Markdown nests a list only at four spaces.
    parts[::2] = [
        _NESTED_ITEM.sub("    ", _LINK.sub(lambda link: relink(link[0]), part)) for part in parts[::2]
    ]
    # Rust's documentation tests add attributes to the language, as in "rust,no_run".
    parts[1::2] = [re.sub(r"\A(```\w+),.*", r"\1", part) for part in parts[1::2]]
    return "".join(parts)
