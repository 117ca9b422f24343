"""Read and encode `operations.json` and `token-changes.json`. Each file has its own rule for damage."""

import re
from pathlib import Path

import msgspec

from ticketing.common.inputs.files import read_text, reason
from ticketing.common.inputs.problems import ConfigError, config_error
from ticketing.common.paths import exists, is_file, is_missing
from ticketing.operate.config.directory.records import Operations, TokenChanges

_CONFLICT = re.compile(
    r"""
    ^<{7}[^\n]*\n (?P<ours>.*?)
    (?:^\|{7}.*?)?  # the common ancestor, which git's diff3 style adds
    ^={7}[^\n]*\n (?P<theirs>.*?)
    ^>{7}[^\n]*
    """,
    re.MULTILINE | re.DOTALL | re.VERBOSE,
)
_CONFLICT_MARKER = re.compile(r"^(<{7}|>{7})", re.MULTILINE)
_UNDECODABLE = (msgspec.DecodeError, RecursionError)


def read_operations(path: Path) -> tuple[Operations, ConfigError | None]:
    """Return the operations, and an error if they are both sides of a merge conflict.

    Raise `ConfigError` for any other damage, because no command may ignore this file.
    """
    try:
        return _read(path, Operations, forgets="unfinished rotations and earlier pushes"), None
    except ConfigError as error:
        if (merged := _merge_conflict_sides(_text_of(path))) is None:
            raise
        return merged, error


def read_token_changes(path: Path) -> tuple[TokenChanges, ConfigError | None]:
    """Return the token changes. If the file is unusable, return an empty record and the reason."""
    if is_missing(path):
        return TokenChanges(), None
    try:
        _require_file(path)
        return _read(path, TokenChanges, forgets="unfinished removals and earlier token revisions"), None
    except ConfigError as error:
        return TokenChanges(), ConfigError(error.problems, error.hint or "make it readable, or delete it")


def encoded(record: Operations | TokenChanges) -> bytes | None:
    """Return the content of a record's file, or None for an empty record, which has no file."""
    return None if record == type(record)() else msgspec.json.encode(record)


def _read[Record: msgspec.Struct](path: Path, kind: type[Record], *, forgets: str) -> Record:
    """`forgets` tells the operator what is lost if they delete a damaged file."""
    if not exists(path):
        return kind()
    text = _text_of(path)
    try:
        return msgspec.json.decode(text, type=kind)
    except _UNDECODABLE as error:
        cause, repair = str(error) if text.strip() else "it is empty", "restore it"
        if _CONFLICT_MARKER.search(text):
            cause, repair = "it has an unresolved merge conflict", "resolve the conflict"
        hint = f"{repair}, or delete the file to forget {forgets}"
        raise config_error(f"is damaged: {cause}", file=path, hint=hint) from None


def _merge_conflict_sides(text: str) -> Operations | None:
    """Return what both sides of a merge conflict record, or None unless each side is a valid file."""
    try:
        ours = msgspec.json.decode(_CONFLICT.sub(r"\g<ours>", text), type=Operations)
        theirs = msgspec.json.decode(_CONFLICT.sub(r"\g<theirs>", text), type=Operations)
    except _UNDECODABLE:
        return None
    ours.merge(theirs)
    return ours


def _text_of(path: Path) -> str:
    """An editor may have added a byte order mark."""
    return read_text(path).removeprefix("\ufeff")


def _require_file(path: Path) -> None:
    try:
        regular = is_file(path)
    except OSError as error:
        raise config_error(reason(error), file=path) from None
    if not regular:
        raise config_error("is not a regular file", file=path)
