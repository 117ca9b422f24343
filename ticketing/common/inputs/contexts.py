"""Read `contexts.toml`, in which a user gives names to the paths of clusters."""

import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from ticketing.common.inputs.client_file import user_folder
from ticketing.common.inputs.layout import CONTEXTS_FILE
from ticketing.common.inputs.problems import Problem, config_error
from ticketing.common.inputs.reader import TomlFile, read_toml
from ticketing.common.paths import exists

NAME_RULE = "use 1 to 64 letters, digits, dots, hyphens and underscores, and start with a letter or a digit"


class ContextEntry(NamedTuple):
    """One table per context."""

    name: str
    """The name for `--context` and `ticketing context use`."""
    path: str
    """What `--config` would name. A leading `~` is the home directory."""


class ContextsFile(NamedTuple):
    """Names for clusters, in `$XDG_CONFIG_HOME/ticketing/`. `ticketing context` edits this file."""

    current: str = ""
    """The context that applies when nothing else selects a cluster."""
    contexts: tuple[ContextEntry, ...] = ()
    """The contexts."""


class Contexts(NamedTuple):
    """A user's contexts."""

    paths: dict[str, Path]
    current: str = ""
    """May be a name that is not in `paths`, after an edit by hand. `ticketing context use` must still work then."""

    def path(self, name: str) -> Path:
        """Return the path of a context, or raise `ConfigError` if there is none of that name."""
        if name not in self.paths:
            hint = f"the contexts are {', '.join(self.paths)}; choose one with `ticketing context use NAME`"
            if not self.paths:
                hint = "add it with `ticketing context add NAME PATH`"
            raise config_error(f"there is no context named {name!r}", hint=hint)
        return self.paths[name]


def is_context_name(name: str) -> bool:
    """Return whether the name follows `NAME_RULE`, so that it needs no quotes in a shell."""
    return bool(re.fullmatch(r"[^\W_][\w.-]{0,63}", name))


def contexts_file(environment: Mapping[str, str]) -> Path | None:
    """Return the path of `contexts.toml`, or None if the environment names no home directory."""
    folder = user_folder(environment)
    # The XDG specification says to ignore a relative path. Version 1.4.0 did not, so a file that it wrote still counts.
    if folder is not None and not folder.is_absolute() and not exists(folder / CONTEXTS_FILE):
        folder = user_folder({"HOME": environment.get("HOME", "")})
    return None if folder is None else folder / CONTEXTS_FILE


def read_contexts(path: Path | None) -> Contexts:
    """Read `contexts.toml`, or raise `ConfigError` with all of its errors. A missing file has no contexts."""
    if path is None or not exists(path):
        return Contexts({})
    return _contexts(read_toml(path, allow_empty=True))


def context_warnings(path: Path) -> tuple[Problem, ...]:
    """Return a warning for each context that no command could use, or raise `ConfigError` if the file is invalid."""
    file = read_toml(path, allow_empty=True)
    contexts = _contexts(file)
    if contexts.current and contexts.current not in contexts.paths:
        file.warning("current", "names no context; choose one with `ticketing context use NAME`")
    for number, target in enumerate(contexts.paths.values(), start=1):
        if not os.access(target, os.R_OK):
            file.warning(f"contexts[{number}].path", f"{target} is missing or unreadable; correct the path")
    return tuple(file.warnings)


def _contexts(file: TomlFile) -> Contexts:
    model = file.read(ContextsFile) or ContextsFile()
    paths: dict[str, Path] = {}
    for number, entry in enumerate(model.contexts, start=1):
        if not is_context_name(entry.name):
            file.problem(f"contexts[{number}].name", f"{entry.name!r} is not a valid name; {NAME_RULE}")
        elif entry.name in paths:
            file.problem(f"contexts[{number}].name", f"{entry.name!r} is used twice; rename or remove one")
        if not entry.path.strip():
            file.problem(f"contexts[{number}].path", "is empty; name a cluster directory or a client.toml")
        paths[entry.name] = file.beside(os.path.expanduser(entry.path)).absolute()  # noqa: PTH111 - never raises
    file.raise_if_invalid()
    return Contexts(paths, model.current)
