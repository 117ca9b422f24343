"""One sentence of the story."""

from collections.abc import Sequence
from typing import Any, NamedTuple

from ticketing.common.advice import Prose
from ticketing.operate.api_client.events import Report
from ticketing.operate.console.text import Tone
from ticketing.operate.console.words import listed


class Line(NamedTuple):
    """Something that happened. Its text is not escaped."""

    source: Report
    """The report that revealed it. A report causes at most one line."""
    time_ms: float
    tone: Tone
    topic: str
    """The kind of event that it is about, which can differ from the kind of its source."""
    words: str
    """The sentence, or its rest after the names in `nodes`."""
    nodes: tuple[str, ...] = ()
    plural: str = ""
    """Replaces `words` if they do not fit several nodes."""
    series: str = ""
    """Lines of one series are repeats of each other. The default is the text."""
    tentative: bool = False
    """A report of the next few seconds may withdraw it."""
    hint: Prose = ""
    """The next step, if `ticketing status` would not give it."""
    routine: bool = False
    """It gives way to other lines where only a few fit."""

    @property
    def text(self) -> str:
        """The whole sentence."""
        words = (len(self.nodes) > 1 and self.plural) or self.words
        return f"{named(self.nodes)} {words}" if self.nodes else words

    @property
    def kinds(self) -> tuple[str, ...]:
        """The values of `--kind` that select it."""
        about_a_node = ("node",) if self.topic == "member" else ()
        return (self.topic, self.source.event.kind, *about_a_node)


def named(names: Sequence[str]) -> str:
    """List each name once, in order."""
    return listed(sorted(set(names)))


def line_for(report: Report, tone: Tone, topic: str, words: str, **more: Any) -> Line:
    """Return a line with the time of its report."""
    return Line(report, report.time_ms, tone, topic, words, **more)


def line_about(report: Report, node: str, tone: Tone, words: str, topic: str = "member", **more: Any) -> Line:
    """Return a line that begins with a node's name, so that it can merge with the same line about another node."""
    return line_for(report, tone, topic, words, nodes=(node,), **more)
