"""Put the reason for a lowered redundancy into words, for a node's refusals and for the commands."""

from collections.abc import Sequence

from ticketing.protocol.reports.models import Cause, RedundancyLimit

_WORDS = {
    "link": ("{nodes} cannot reach each other", "restore the link between the peer ports of {nodes}"),
    "clock": ("the clock of {nodes} disagrees with the others", "fix time synchronization on {nodes}"),
    "clocks": ("the clocks of {nodes} disagree", "fix time synchronization on {nodes}"),
    "time_source": ("the chrony check of {nodes} fails", "fix chrony on {nodes}"),
    "disk": ("the disk of {nodes} is full or has failed", "free or repair the disk of {nodes}"),
}
_OF_A_NEWER_NODE = ("there is a fault at {nodes}", "repair {nodes}")


def problems(causes: Sequence[Cause]) -> str:
    """Say what is wrong, as a clause."""
    return ", and ".join(_words(cause)[0] for cause in causes)


def repairs(causes: Sequence[Cause]) -> str:
    """Say what to do, as an imperative clause."""
    return ", and ".join(_words(cause)[1] for cause in causes)


def halting_refusal(causes: Sequence[Cause]) -> str:
    """Say why a node may not stop although a majority would keep running."""
    return f"the other nodes could not grant locks without it, because {problems(causes)}; first {repairs(causes)}"


def consequence(limit: RedundancyLimit) -> str:
    """Say which loss the cluster would not survive."""
    return (
        f"grants would stop without {_names(limit.without)}"
        if limit.without
        else "grants can stop at any time"
    )


def _words(cause: Cause) -> list[str]:
    code = "clocks" if cause.code == "clock" and len(cause.nodes) > 1 else cause.code
    return [text.format(nodes=_names(cause.nodes)) for text in _WORDS.get(code, _OF_A_NEWER_NODE)]


def _names(names: Sequence[str]) -> str:
    return " and ".join(names)  # A fault or a tolerated loss has at most two nodes.
