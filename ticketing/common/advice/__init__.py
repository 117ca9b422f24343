"""Messages that suggest commands, as values. This package imports only the standard library.

    hint = f"start {name} with " + cmd.NODE_START(node=name, detach=True)

The message keeps its command until it is printed, and `render` then points the command at the selected cluster.
`protocol/reports/remedies.py` has the advice that depends on where the nodes run.
"""

from ticketing.common.advice import cmd
from ticketing.common.advice.phrase import (
    ERROR,
    HINT,
    NOTE,
    WARNING,
    Command,
    Duration,
    Label,
    NextStep,
    Phrase,
    Prose,
    Step,
    attach,
    capitalized,
    joined,
    prose_of,
    render,
    screen_of,
)
from ticketing.common.advice.selection import NO_SELECTION, Selection

__all__ = [
    "ERROR",
    "HINT",
    "NOTE",
    "NO_SELECTION",
    "WARNING",
    "Command",
    "Duration",
    "Label",
    "NextStep",
    "Phrase",
    "Prose",
    "Selection",
    "Step",
    "attach",
    "capitalized",
    "cmd",
    "joined",
    "prose_of",
    "render",
    "screen_of",
]
