"""Put counts and lists into sentences."""

from collections.abc import Iterable
from typing import overload

from ticketing.common.advice import Phrase, Prose, capitalized


@overload
def sentence(text: str) -> str: ...
@overload
def sentence(text: Phrase) -> Phrase: ...
def sentence(text: Prose) -> Prose:
    """Give a message a capital and a full stop, except where that would change a name, such as node-1, or a path."""
    plain = str(text)
    ends_in_path = "/" in plain.rpartition(" ")[2].strip("`)") and plain[-1] not in "`)"
    if plain.partition(" ")[0].rstrip(":,").isalpha():
        text = capitalized(text)
    return text if ends_in_path or plain.endswith((".", ":", "?")) else text + "."


def counted(number: int, noun: str) -> str:
    """Return `1 lock` or `1,204 locks`."""
    return f"{number:,} {noun}{'s' * (number != 1)}"


def listed(names: Iterable[str]) -> str:
    """Return `a`, `a and b` or `a, b and c`."""
    *others, last = list(names) or [""]
    return f"{', '.join(others)} and {last}" if others else last
