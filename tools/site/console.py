"""Highlight console blocks. Pygments' own lexer takes a command after a prompt such as `ops$` for output."""

from typing import ClassVar

from pygments import highlight
from pygments.formatters import HtmlFormatter
from pygments.lexer import RegexLexer, bygroups, using
from pygments.lexers import BashLexer
from pygments.token import Generic


class ConsoleLexer(RegexLexer):
    """A prompt is `$` or `#`, after an optional host name. A command continues after a backslash."""

    tokens: ClassVar = {
        "root": [
            (r"([a-z.]*[$#] )((?:.*\\\n)*.*\n)", bygroups(Generic.Prompt, using(BashLexer))),
            (r".*\n", Generic.Output),
        ]
    }


def format_block(source: str, *_: object, **__: object) -> str:
    """Return a block as HTML. SuperFences also passes the block's language and options."""
    return highlight(source, ConsoleLexer(), HtmlFormatter(wrapcode=True))
