"""Convert the manual's plain Markdown to the dialect of the site generator, and read the menu from its index."""

import re
from collections.abc import Callable
from pathlib import Path

type Menu = dict[str, Path | Menu]
"""Pages and submenus by their titles."""

_FENCED = re.compile(r"(^```.*?^```)", re.MULTILINE | re.DOTALL)
_LINK = re.compile(r"(?<=\]\()(?!https?:)[^)\s#]+")
_LISTED = re.compile(r"^- \[(.+?)\]\((.+?)\)", re.MULTILINE)
_NESTED_ITEM = re.compile(r"^ {2,3}(?=(?:-|\d+\.) )", re.MULTILINE)


def links(text: str) -> list[str]:
    """Return the paths of a page's relative links, without their anchors."""
    return _LINK.findall(_FENCED.sub("", text))


def menu(project: Path) -> Menu:
    """Return the site's menu, which has the sections, groups and links of docs/index.md."""
    index = project / "docs/index.md"
    sections = _outline(index.read_text("utf-8"), index.parent, level=2)
    design, benchmarks = project / "design/README.md", project / "benchmarks/tables/README.md"
    # The index links only the first page of these two folders, and that page links the others.
    folders = {design: _folder(design), benchmarks: _folder(benchmarks, project / "benchmarks/README.md")}
    return _expand(sections, folders)


def _outline(text: str, folder: Path, level: int) -> Menu:
    """Return the links of a list by their titles, with a submenu for each heading of this level."""
    introduction, *sections = text.split(f"\n{'#' * level} ")
    entries: Menu = {title: (folder / link).resolve() for title, link in _LISTED.findall(introduction)}
    for title, _, body in (section.partition("\n") for section in sections):
        entries[title] = _outline(body, folder, level + 1)
    return entries


def _folder(first: Path, *last: Path) -> Menu:
    """Return `first`, the pages of its folder that it links, and `last`, each under its own heading."""
    linked = ((first.parent / link).resolve() for link in links(first.read_text("utf-8")))
    files = [first, *(file for file in linked if file.parent == first.parent), *last]
    return {file.read_text("utf-8").partition("\n")[0].removeprefix("# "): file for file in files}


def _expand(entries: Menu, folders: dict[Path, Menu]) -> Menu:
    """Replace the first page of each folder with the folder's submenu."""
    return {
        title: folders.get(entry, entry) if isinstance(entry, Path) else _expand(entry, folders)
        for title, entry in entries.items()
    }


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
