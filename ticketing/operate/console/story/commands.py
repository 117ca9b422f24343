"""The rules for an operator's commands. A command whose effect has a line is named in that line instead."""

import re

from ticketing.operate.api_client.events import Report
from ticketing.operate.console.story import wording
from ticketing.operate.console.story.index import (
    FORM_MS,
    GRACE_MS,
    SAME_POLL_MS,
    Index,
    is_command,
    is_domain,
)
from ticketing.operate.console.story.line import Line, line_about, line_for
from ticketing.operate.console.text import Tone

_SHOWN_BY_EFFECT = re.compile(r"POST /v1/(reload|controls)|\w+ /v1/(resize|members/.*|locks/.*)")
"""The routes whose effect, if they have one, always has a report."""


def accepted(report: Report, index: Index) -> Line | None:
    """Tell of a command that has had no visible effect."""
    route = str(report.event.facts.get("command"))
    if _SHOWN_BY_EFFECT.fullmatch(route):
        return None
    if route == "POST /v1/form" and index.after(report, is_domain, "", FORM_MS):
        return None
    if route == "POST /v1/transfer" and index.near(
        report, lambda event: event.leader.place not in ("", report.node), "", GRACE_MS
    ):
        return None
    return line_for(report, Tone.NAME, "audit", wording.audit_sentence(report), tentative=True)


def refused(report: Report) -> Line | None:
    """Tell of a refusal, unless the command was only trying the nodes to find the leader."""
    if report.event.action.cause == "not_leader":
        return None
    return line_for(report, Tone.WARN, "audit", wording.audit_sentence(report))


def reloaded(report: Report, index: Index) -> Line:
    """Tell of a reload, and of who asked for it."""
    cause = wording.requested(index.after(report, is_command("POST /v1/reload"), report.node, SAME_POLL_MS))
    return line_about(
        report, report.node, Tone.PLAIN, f"reloaded the settings{cause}.", "audit", routine=True
    )
