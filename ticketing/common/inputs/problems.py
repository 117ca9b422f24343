"""Configuration errors, each with its file, line and key."""

import re
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from ticketing.common.advice import Prose

_GENERATED = r"(?a)(?<![\w-])(?=[\w-]*[a-z])(?=[\w-]*[A-Z])([\w-]{4})[\w-]{38}[AEIMQUYcgkosw048](?![\w-])"
"""32 random bytes in URL-safe Base64, whose last character has only four bits."""


def without_secrets(text: str) -> str:
    """Shorten each word that has the form of a generated secret, which a user may type in place of a path or a key."""
    return re.sub(_GENERATED, r"\1...(hidden)", text)


class Problem(NamedTuple):
    """One error or warning in the configuration."""

    file: Path | None
    """None for a flag or an environment variable."""
    key: str
    """Dotted path with 1-based list indexes, such as `nodes[2].name`. Empty for the whole file."""
    message: str
    """The bad value and what is allowed."""
    line: int = 0
    """1-based, or 0 if unknown."""
    hint: Prose = ""
    """What to do next, if that takes a command."""

    def __str__(self) -> str:
        location = "" if self.file is None else str(self.file)
        if location and self.line:
            location += f":{self.line}"
        return without_secrets(": ".join(part for part in (location, self.key, self.message) if part))


class ConfigError(Exception):
    """The configuration is unusable. `problems` lists every error and `hint` says what to do next."""

    def __init__(self, problems: Sequence[Problem], hint: Prose = "") -> None:
        assert problems, "a configuration error names at least one problem"
        super().__init__("\n".join(str(problem) for problem in problems))
        self.problems = tuple(problems)
        self.hint = hint or next((problem.hint for problem in problems if problem.hint), "")


def config_error(message: str, *, key: str = "", file: Path | None = None, hint: Prose = "") -> ConfigError:
    """Build a `ConfigError` with a single problem."""
    return ConfigError([Problem(file, key, message)], hint)
