"""The names of a procedure's steps in live progress."""

from __future__ import annotations

from ticketing.console.words import listed
from ticketing.operate.membership.model import (
    Action,
    Announce,
    Cancel,
    Close,
    Deliver,
    Distribute,
    Form,
    Prepare,
    Record,
    Wait,
)


def action_title(step: Action) -> str:
    """Return "" for a step that the user need not see. Neighbours with one title count as one step."""
    match step:
        case Prepare(change):
            return f"Preparing the files of {listed(spec.name for spec in change.add)}" if change.add else ""
        case Announce():
            return "Asking the leader for the change"
        case Cancel():
            return "Asking the leader to cancel the change"
        case Deliver(change):
            return f"Delivering the files of {listed(spec.name for spec in change.add)}" if change.add else ""
        case Form():
            return "Forming a new domain"
        case Record() | Distribute() | Close():
            return "Updating the configuration files"
        case _:
            return ""


def wait_title(step: Wait, *, undo: bool) -> str:
    """Say what a wait is for. Its lines give the details."""
    if step.change is None or undo:
        return "Waiting for the cluster"
    if names := [spec.name for spec in step.change.add]:
        return f"Waiting for {listed(names)} to catch up and vote"
    return "Waiting for the change to commit"
