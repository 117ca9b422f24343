"""Edit configuration files while preserving comments, layout and ownership."""

import contextlib
import re
import tomllib
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

lazy import tomlkit
lazy from tomlkit.items import AoT

from ticketing.common.durable import write_atomically
from ticketing.common.inputs.files import read_bytes, reason, with_plain_newlines
from ticketing.common.inputs.problems import config_error
from ticketing.common.inputs.reader import read_toml
from ticketing.operate.config.ownership import permissions_for


def edited(path: Path, values: Mapping[str, object]) -> bytes:
    """Return the content of a TOML file with `values` set, without writing it.

    Keys are spelled as in `Problem.key`, for example `cluster.nodes[2].peer`. Missing tables are created.
    None deletes a key. An array of tables is matched by `name`, so that the tables that stay keep their comments.

    Raises:
        ConfigError: The file is invalid, or the result would differ in more than these values.

    """
    read_toml(path)  # It names the line of a mistake.
    return edited_text(read_bytes(path).decode("utf-8-sig"), values, path).encode()


def edited_text(text: str, values: Mapping[str, object], path: Path | None = None) -> str:
    """Like `edited`, for the content of a file. `path` serves only the error."""
    with contextlib.suppress(
        ValueError, TypeError, AttributeError, LookupError, tomlkit.exceptions.TOMLKitError
    ):
        expected = tomllib.loads(with_plain_newlines(text))
        # tomlkit ends the lines that it adds with LF, also in a file from Windows.
        newline = "\r\n" if 0 < text.count("\r\n") == text.count("\n") else "\n"
        document = tomlkit.parse(_with_new_keys(with_plain_newlines(text), expected, values))
        for key, value in values.items():
            _assign(expected, key, value)
            _assign(document, key, value)
        if tomllib.loads(text := tomlkit.dumps(document)) == expected:
            return text.replace("\n", newline)
    raise config_error(f"cannot be edited automatically; set {', '.join(values)} by hand", file=path)


def _with_new_keys(text: str, data: Mapping[str, Any], values: Mapping[str, object]) -> str:
    """Add a placeholder for each new key, below the comment that shows its default or else below its table's header.

    tomlkit would add the key at the end of the table, between the next table and the comment that introduces it.
    A new key outside the tables goes below the file's opening comment.
    """
    for key, value in reversed(list(values.items())):
        table, _, name = key.partition(".")
        if key.isidentifier() and key not in data and isinstance(value, str):
            text = re.sub(r"\A(?:(?:#.*\n)+\n)?", rf"\g<0>{key} = 0\n", text)
        is_new = name.isidentifier() and isinstance(data.get(table), dict) and name not in data[table]
        if is_new and value is not None and not isinstance(value, Mapping):
            header = rf"^[ \t]*\[[ \t]*{re.escape(table)}[ \t]*\].*\n"
            up_to_default = rf"(?:(?![ \t]*\[).*\n)*?[ \t]*#[ \t]*{name}[ \t]*=.*\n"
            text = re.sub(rf"(?m){header}(?:{up_to_default})?", rf"\g<0>{name} = 0\n", text, count=1)
    return text


def _assign(table: Any, key: str, value: Any) -> None:
    *parents, name = re.findall(r"\w+", key)
    for part in parents:
        if value is None and not part.isdigit() and part not in table:
            return
        table = table[int(part) - 1] if part.isdigit() else table.setdefault(part, {})
    if value is None:
        table.pop(name, None)
    elif isinstance(table.get(name), AoT):
        _assign_tables(table[name], value)
    else:
        table[name] = value


def _assign_tables(tables: Any, rows: Sequence[Mapping[str, object]]) -> None:
    # tomlkit counts everything up to the next header as part of a table. From the first blank line after the last
    # key, that text introduces what follows, so it must stay in its position.
    tails = []
    for table in tables:
        body = table.value.body
        last_key = max(index for index, (key, _) in enumerate(body) if key is not None)
        blank = (
            index
            for index in range(last_key, len(body))
            if isinstance(body[index][1], tomlkit.items.Whitespace)
        )
        start = next(blank, len(body))
        tails.append([item for _, item in body[start:]])
        del body[start:]
    known = {str(table["name"]): table for table in tables}
    del tables[:]
    for row in rows:
        table = known.get(str(row["name"]), tomlkit.table())
        for key in set(table) - set(row):
            del table[key]
        table.update({key: value for key, value in row.items() if table.get(key) != value})
        tables.append(table)
    for number, table in enumerate(tables, start=1):
        table.trivia.indent = ""
        inner = tails[number - 1] if number < len(tails) else [tomlkit.nl()]
        for item in tails[-1] if number == len(rows) else inner:
            table.add(item)


def replace_file(path: Path, content: bytes) -> None:
    """Replace a file atomically, following symbolic links and keeping its owner, or raise `ConfigError`."""
    path = path.resolve()
    try:
        mode, owner = permissions_for(path)
        write_atomically(path, content, mode=mode, owner=owner)
    except OSError as error:
        raise config_error(f"cannot write: {reason(error)}", file=path) from None


def set_values(path: Path, values: Mapping[str, object]) -> None:
    """Set values in a TOML file. On `ConfigError` the file is unchanged."""
    replace_file(path, edited(path, values))
