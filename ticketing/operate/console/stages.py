"""The stages through which a new node passes, in the same words for `node replace`, `resize` and `top`."""

from ticketing.operate.console.numbers import count
from ticketing.protocol.reports.models import Change

STAGES = ("joining as a learner", "catching up", "becoming a voter")
_STAGE_OF_STATE = {"catching_up": 1, "swapping": 2, "completing": 2, "done": 2}


def stage_of(state: str) -> int:
    """Return the index in `STAGES` for the state of a replacement or a resize in `/v1/members`."""
    return _STAGE_OF_STATE.get(state, 0)


def describe_stage(change: Change) -> str:
    """Say how far a new node has come."""
    stage = stage_of(change.state)
    doing = "has yet to join as a learner" if change.state == "announced" else f"is {STAGES[stage]}"
    return f"the new {change.place} {doing} (step {stage + 1} of {len(STAGES)}){learner_progress(change)}"


def learner_progress(change: Change) -> str:
    """Return the learner's figures, each after a comma."""
    text = ""
    if change.learner.snapshot_percent is not None:
        text += f", snapshot {change.learner.snapshot_percent:.0f}%"
    if change.learner.lag is not None:
        text += f", {count(change.learner.lag)} entries behind"
    return text
