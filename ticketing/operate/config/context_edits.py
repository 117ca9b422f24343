"""Edit the text of a valid `contexts.toml`, so that each comment stays with the context below it."""

import re
from typing import Any

import tomlkit

_COMMENTS = r"(?:[ \t]*#.*\n)*"
_HEADER = r"""[ \t]*\[\[[ \t]*["']?contexts["']?[ \t]*\]\].*\n"""
_TABLE = re.compile(
    # The comments above the header, the header, the lines up to the last key, and the blank lines after it.
    rf"^{_COMMENTS}{_HEADER}(?:(?:[ \t]*(?:#.*)?\n)*(?!{_HEADER})[ \t]*[^#\s].*\n)*(?:[ \t]*\n)*",
    re.MULTILINE,
)


def with_context(text: str, name: str, path: str) -> str:
    """Add a context at the end."""
    document: Any = tomlkit.parse(text)
    entry = {"name": name, "path": path}
    if document.get("contexts") and not _TABLE.search(text):  # an inline array
        document["contexts"].append(entry)
        return tomlkit.dumps(document)
    if "contexts" in document and not document["contexts"]:
        del document["contexts"]
    before = tomlkit.dumps(document).rstrip()
    return (before and f"{before}\n\n") + tomlkit.dumps({"contexts": [entry]})


def without_context(text: str, index: int) -> str:
    """Remove a context and the comment directly above it. tomlkit would remove the next context's comment instead."""
    if tables := list(_TABLE.finditer(text)):
        rest = (text[: tables[index].start()] + text[tables[index].end() :]).rstrip()
        return rest and f"{rest}\n"
    document: Any = tomlkit.parse(text)
    del document["contexts"][index]
    return tomlkit.dumps(document)


def with_current(text: str, name: str | None) -> str:
    """Set the current context, or with None have none."""
    document = tomlkit.parse(text)
    if name is None:
        document.pop("current", None)
    elif "current" not in document and (first := _TABLE.search(text)):
        # tomlkit would put the key between the first context and its comment.
        return f"{text[: first.start()]}{tomlkit.dumps({'current': name})}\n{text[first.start() :]}"
    else:
        document["current"] = name
    return tomlkit.dumps(document).lstrip("\n")
