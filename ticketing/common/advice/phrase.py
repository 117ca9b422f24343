"""Text that keeps its commands as values, and the function that renders it."""

from collections.abc import Iterable
from typing import Literal, NoReturn
from weakref import WeakKeyDictionary
lazy import shlex

from ticketing.common.advice.selection import NO_SELECTION, Selection

Target = Literal["admin API", "files", "no cluster", "shell"]
"""What a command acts on, which decides the options that point it at a cluster. `shell` is another program."""

_OWN_TARGET = {"config", "dir", "admin_config", "context", "help"}


class Phrase:
    """Text with commands in it. Build one with `+`, as in `"run " + cmd.STATUS`. `str` points it at no cluster."""

    __slots__ = ("_parts",)

    def __init__(self, *pieces: Prose) -> None:
        parts: list[Part] = []
        for part in (part for piece in pieces for part in _parts_of(piece)):
            if isinstance(part, str) and parts and isinstance(parts[-1], str):
                parts[-1] += part
            elif part != "":
                parts.append(part)
        self._parts = tuple(parts)

    @property
    def parts(self) -> tuple[Part, ...]:
        """The words and the commands, in order."""
        return self._parts

    @property
    def command(self) -> Command | None:
        """The first command."""
        return next((part for part in self.parts if isinstance(part, Command)), None)

    def __add__(self, other: Prose) -> Phrase:
        return other.after(self) if isinstance(other, NextStep) else Phrase(self, other)

    def __radd__(self, other: str) -> Phrase:
        return Phrase(other, self)

    def __bool__(self) -> bool:
        return bool(self.parts)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Phrase) and str(self) == str(other)

    def __hash__(self) -> int:
        return hash(str(self))

    def __str__(self) -> str:
        return render(self)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({str(self)!r})"

    def __format__(self, _spec: str) -> NoReturn:
        raise TypeError(f"an f-string would detach {self!r} from the selected cluster; join it with +")


Prose = str | Phrase
"""Any message. A string suggests no command that needs a cluster."""


class Label(Phrase):
    """The word before a message on standard error, such as `hint`. A terminal colours it."""

    __slots__ = ("word",)

    def __init__(self, word: str) -> None:
        self.word, self._parts = word, (self,)


class Command(Phrase):
    """A command to suggest. In a sentence it stands in backticks, and on a page it gets a line of its own."""

    __slots__ = ("quoted", "target", "words")

    def __init__(self, words: str, target: Target, *, quoted: bool = True) -> None:
        """`words` follow `ticketing`, and are already quoted for a shell. Take a command from `cmd` instead."""
        self.words, self.target, self.quoted, self._parts = words, target, quoted, (self,)

    def __call__(self, *arguments: object, **options: object) -> Command:
        """Add arguments and options, quoted for a shell: `node="node-2", no_resume=True`.

        A list repeats its option. An option that is None, False or empty is left out.
        """
        words = list(map(str, arguments))
        given = {
            name: value for name, value in options.items() if value is not False and value not in (None, "")
        }
        for name, value in given.items():
            for each in value if isinstance(value, list) else [value]:
                words += ["--" + name.replace("_", "-"), *(() if each is True else [str(each)])]
        target = "no cluster" if self.target != "shell" and given.keys() & _OWN_TARGET else self.target
        return Command(" ".join([self.words, *map(shlex.quote, words)]), target, quoted=self.quoted)

    @property
    def unquoted(self) -> Command:
        """The form without backticks, for the end of a message. A terminal puts it on a line of its own."""
        return Command(self.words, self.target, quoted=False)

    def on(self, selection: Selection) -> Command:
        """Return this command for one cluster, whatever the user has selected."""
        return Command(self.line(selection), "shell", quoted=self.quoted)

    def line(self, selection: Selection = NO_SELECTION) -> str:
        """Return what to type, for the selected cluster."""
        if self.target == "shell":
            return self.words
        if self.target == "no cluster" or selection == NO_SELECTION:
            return f"ticketing {self.words}"
        if self.target == "files":
            selection = selection.without_admin_config()
        return f"{selection.program()} {self.words}"


class Duration(Phrase):
    """A length of time. Pipes, logs and JSON get `plain`, and a terminal shows `ms` as its tables do."""

    __slots__ = ("ms", "plain")

    def __init__(self, ms: float, plain: str) -> None:
        self.ms, self.plain, self._parts = ms, plain, (self,)


Part = str | Command | Label | Duration


class NextStep(Phrase):
    """Advice in two forms. Pipes, logs and JSON get `text`, which covers every case.

    A terminal gets `screen`: a few sentences, and then the one thing to run now. Words that are added in front become
    part of both forms. Words that are added behind leave only `text`, because the command would no longer be last.
    """

    __slots__ = ("screen",)

    def __init__(self, text: Prose, words: Prose, *commands: Command) -> None:
        """A step has several `commands` if it is the same on several hosts."""
        super().__init__(text)
        self.screen: Step = (words, *commands)

    def after(self, start: Prose) -> NextStep:
        """Return this advice with `start` in front of it."""
        words, *commands = self.screen
        return NextStep(Phrase(start, self), start + words, *commands)

    def __radd__(self, other: str) -> NextStep:
        return self.after(other)


Step = tuple[Prose, *tuple[Command, ...]]
"""Sentences, and the commands that follow them on lines of their own."""


def screen_of(text: Prose) -> Step:
    """Return the form of a message that a terminal shows."""
    return text.screen if isinstance(text, NextStep) else (text,)


ERROR, WARNING, HINT, NOTE = map(Label, ("error", "warning", "hint", "note"))


def render(text: Prose, selection: Selection = NO_SELECTION) -> str:
    """Return a message as text, with each of its commands pointed at the selected cluster."""
    return "".join(_render_part(part, selection) for part in _parts_of(text))


def _render_part(part: Part, selection: Selection) -> str:
    if isinstance(part, Command):
        return f"`{part.line(selection)}`" if part.quoted else part.line(selection)
    if isinstance(part, Duration):
        return part.plain
    return f"{part.word}: " if isinstance(part, Label) else part


def _parts_of(text: Prose) -> tuple[Part, ...]:
    return (text,) if isinstance(text, str) else text.parts


def capitalized(text: Prose) -> Prose:
    """Return a message with a capital first letter, unless it begins with a command."""
    first, *others = _parts_of(text) or [""]
    return joined("", [first[:1].upper() + first[1:] if isinstance(first, str) else first, *others])


def joined(separator: str, items: Iterable[Prose]) -> Prose:
    """Like `str.join`. The result is a string if every item is."""
    pieces = [piece for item in items for piece in (separator, item)][1:]
    return (
        Phrase(*pieces) if any(isinstance(piece, Phrase) for piece in pieces) else "".join(map(str, pieces))
    )


_phrases: WeakKeyDictionary[BaseException, Phrase] = WeakKeyDictionary()


def attach(error: BaseException, message: Phrase) -> str:
    """Keep a public error's commands outside its attributes, which programs log and pickle. Return the plain text."""
    _phrases[error] = message
    return str(message)


def prose_of(error: BaseException) -> Prose:
    """Return an error's message with its commands. They are in its first argument, or were attached."""
    try:
        return _phrases[error]
    except KeyError, TypeError:  # A built-in error allows no weak reference.
        message = next(iter(error.args), None)
    return message if isinstance(message, Phrase) else str(error)
