"""Validate TOML against a typed model and report all errors at once."""

import functools
import math
import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any, cast, get_args, get_origin, get_type_hints
lazy import difflib
lazy import inspect

from ticketing.common.advice import Prose, cmd
from ticketing.common.inputs.files import NO_SECRET, parse_toml, read_secret_file, read_text, secret_lines
from ticketing.common.inputs.lines import find_lines, line_of
from ticketing.common.inputs.problems import ConfigError, Problem, config_error
from ticketing.common.inputs.values import parse_duration, trim

"""A `NamedTuple` or a msgspec `Struct`. The client uses only the former, so it does not need msgspec."""

PROBLEMS_MAX = 100
"""Validation of a file stops after this many errors."""

_KINDS: dict[type, str] = {str: "a string", int: "a whole number", float: "a number", bool: "true or false"}
_MISSING = object()


class TomlFile:
    """A parsed file and the errors and warnings found in it so far."""

    def __init__(self, path: Path, data: dict[str, Any], text: str) -> None:
        self.path = path
        self.data = data
        self.problems: list[Problem] = []
        self.warnings: list[Problem] = []
        self._lines = find_lines(text)

    def line(self, key: str) -> int:
        """Return the line of exactly this key, or 0."""
        return self._lines.get(key, 0)

    def problem(self, key: str, message: str, hint: Prose = "") -> None:
        """Record an error in the value of `key`."""
        key = key[:200]
        self.problems.append(Problem(self.path, key, message, line_of(self._lines, key), hint))
        if len(self.problems) >= PROBLEMS_MAX:
            self.raise_if_invalid()

    def warning(self, key: str, message: str) -> None:
        """Record a warning about the value of `key`."""
        self.warnings.append(Problem(self.path, key, message, line_of(self._lines, key)))

    def raise_if_invalid(self) -> None:
        """Raise `ConfigError` if any error was recorded."""
        if self.problems:
            raise self.error()

    def error(self) -> ConfigError:
        """Return the recorded errors, in line order, as an exception."""
        return ConfigError(sorted(self.problems, key=lambda problem: problem.line))

    def read[Model](self, model: type[Model]) -> Model | None:
        """Convert the file to `model`. Return None, and record why, if a required key is missing or invalid."""
        return self._table(model, self.data, "")

    def beside(self, text: str) -> Path:
        """Resolve a path relative to the directory of this file."""
        return self.path.parent / text

    def secret(self, key: str, text: str) -> str | None:
        """Return the whole text of the secret file that `key` names, and warn about loose permissions.

        Return None, and record an error, if the file is unreadable or has no secret. No caller may take that for
        "no authentication".
        """
        path = self.beside(text)
        content, error_text = read_secret_file(path)
        if error_text:
            self.problem(key, f"cannot read {path}: {error_text}")
            return None
        if not secret_lines(content):
            self.problem(key, f"{path} {NO_SECRET}")
            return None
        self.check_mode(path, key)
        return content

    def check_mode(self, path: Path, key: str = "") -> None:
        """Warn if other users can access a file that holds secrets."""
        try:
            status = path.stat()
        except OSError:
            return
        mode = status.st_mode & 0o777
        # Root may grant a service group read access, as Kubernetes does for a mounted Secret.
        if mode & (0o037 if status.st_uid == 0 else 0o077) and os.name == "posix":
            which = "" if path == self.path else f"{path} "  # The warning already names this file.
            chmod = cmd.shell("chmod 600")(path)
            self.warning(
                key, f"{which}holds secrets but other users can access it (mode {mode:04o}); run {chmod!s}"
            )

    def _table[Model](self, model: type[Model], data: Mapping[str, Any], path: str) -> Model | None:
        fields = _fields(cast("Any", model))
        for key in data:
            if key not in fields:
                self.problem(f"{path}.{key}" if path else key, _unknown(key, list(fields)))
        values: dict[str, Any] = {}
        complete = True
        for name, (kind, limits, required) in fields.items():
            where = f"{path}.{name}" if path else name
            if name in data:
                value = self._value(kind, limits, data[name], where)
                if value is not _MISSING:
                    values[name] = value
                    continue
            elif required:
                self.problem(where, "is missing")
            if required:
                complete = False
        return model(**values) if complete else None

    def _value(self, kind: Any, limits: Any, value: Any, path: str) -> Any:
        if get_origin(kind) is tuple:
            return self._items(get_args(kind)[0], limits, value, path)
        if field_names(kind):
            if isinstance(value, dict):
                table = self._table(kind, value, path)
                return _MISSING if table is None else table
            self.problem(path, f"must be a table ([{path}]){_instead(value, path)}")
            return _MISSING
        if isinstance(value, str) and "\0" in value and not is_secret(path):
            self.problem(path, "must not contain a NUL character")
            return _MISSING
        if kind is int and isinstance(value, str) and path.endswith(("_s", "_ms")):
            try:
                value = _duration(value, path)
            except ValueError as error:
                self.problem(path, str(error))
                return _MISSING
        if not _has_type(kind, value):
            self.problem(
                path,
                f"must be {_KINDS[kind]}"
                + ("; put it in quotes" if is_secret(path) else f", not {_describe(value)}"),
            )
            return _MISSING
        if error_text := _out_of_range(value, limits):
            self.problem(path, error_text)
            return _MISSING
        return value

    def _items(self, kind: Any, limits: Any, value: Any, path: str) -> Any:
        if isinstance(value, str) and kind is str:
            value = [value]
        if not isinstance(value, list):
            self.problem(path, f"must be a list{_instead(value, path)}")
            return _MISSING
        items = [self._value(kind, limits, item, f"{path}[{n}]") for n, item in enumerate(value, start=1)]
        return _MISSING if any(item is _MISSING for item in items) else tuple(items)


def read_toml(path: Path, *, allow_empty: bool = False) -> TomlFile:
    """Read a TOML file. Raise `ConfigError` if it is unreadable, over the limits, invalid or empty."""
    text = read_text(path).removeprefix("\ufeff")
    data = parse_toml(path, text)
    if not data and not allow_empty:
        raise config_error("is empty", file=path)
    return TomlFile(path, data, text)


def field_names(model: object) -> tuple[str, ...]:
    """Return the field names of a model class or instance, or nothing for any other value."""
    return getattr(model, "_fields", ()) or getattr(model, "__struct_fields__", ())


@functools.cache
def _fields(model: type[Any]) -> dict[str, tuple[Any, Any, bool]]:
    hints = get_type_hints(model, include_extras=True)
    required = _required(model)
    found: dict[str, tuple[Any, Any, bool]] = {}
    for name in field_names(model):
        kind, limits = hints[name], None
        if hasattr(kind, "__metadata__"):
            limits = kind.__metadata__[0]
            kind = kind.__origin__
        if type(None) in get_args(kind):
            kind = get_args(kind)[0]
        found[name] = (kind, limits, name in required)
    return found


def _required(model: type[Any]) -> frozenset[str]:
    """Return the names of the fields that have no default."""
    if hasattr(model, "_field_defaults"):
        return frozenset(model._fields) - frozenset(model._field_defaults)
    parameters = inspect.signature(model).parameters.values()
    return frozenset(field.name for field in parameters if field.default is field.empty)


def _duration(text: str, key: str) -> int:
    """Convert a duration such as `2s` to the unit in which `key` ends. A bare number is in that unit."""
    value = parse_duration(text)
    if key.endswith("_ms") and trim(text)[-1].isalpha():
        value = round(value * 1000, 6)
    if not value.is_integer():
        raise ValueError(f"must be a whole number of {key.rpartition('_')[2]}, not {text!r}")
    return int(value)


def is_secret(key: str) -> bool:
    """Whether the value of `key` must never be displayed."""
    return bool(re.search(r"(^token|(admin|client)_tokens?|(peer_|\]\.)secrets)(\[\d+\])?$", key))


def _has_type(kind: type, value: Any) -> bool:
    """Whether `value` is valid for `kind`. A boolean is not a number; an integer is a valid float."""
    if isinstance(value, bool):
        return kind is bool
    if kind is float:
        return isinstance(value, int) or (isinstance(value, float) and math.isfinite(value))
    return isinstance(value, kind)


def _out_of_range(value: Any, limits: Any) -> str:
    if limits is None:
        return ""
    low, high = limits.ge, limits.le
    if (low is None or value >= low) and (high is None or value <= high):
        return ""
    allowed = (
        f"at least {low}" if high is None else f"at most {high}" if low is None else f"from {low} to {high}"
    )
    return f"must be {allowed}, not {_describe(value)}"


def _unknown(key: str, known: list[str]) -> str:
    close = difflib.get_close_matches(key, known, n=1)
    return (
        f"unknown key; did you mean `{close[0]}`?"
        if close
        else f"unknown key; valid keys: {', '.join(known)}"
    )


def _instead(value: Any, key: str) -> str:
    """Name a value of the wrong shape, unless it may be a misplaced secret."""
    return "" if re.search("token|secret", key) else f", not {_describe(value)}"


def _describe(value: Any) -> str:
    """Abbreviate a value for an error message."""
    if isinstance(value, dict):
        return "a table"
    if isinstance(value, list):
        return "a list"
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, int) and value.bit_length() > 128:
        return "a number this large"
    text = repr(value)
    return text if len(text) <= 60 else text[:57] + "..."
