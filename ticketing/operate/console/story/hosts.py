"""The rules for single incidents on a node's host. They have no end to tell, so they remember nothing."""

from ticketing.operate.api_client.events import Report
from ticketing.operate.console.story import wording
from ticketing.operate.console.story.index import GRACE_MS, Index, is_about, is_stall, is_start
from ticketing.operate.console.story.line import Line, line_about, line_for
from ticketing.operate.console.story.wording import length_of_time
from ticketing.operate.console.text import Tone


def clock_step(report: Report) -> Line:
    """Tell that a node's wall clock has jumped."""
    step_ms = report.event.step_ms
    direction = "ahead" if step_ms > 0 else "back"
    words = f"The clock of {report.node} jumped {length_of_time(abs(step_ms))} {direction}."
    return line_for(report, Tone.WARN, "gate", words, series=f"{report.node} step")


def history_lost(report: Report) -> Line:
    """Tell that a node has lost its history of locks."""
    words = f"{report.node} lost its history of locks. {wording.short_paths(report.event.text)}"
    return line_for(report, Tone.WARN, "member", words)


def stall(report: Report, index: Index) -> Line | None:
    """Tell of a long stall, unless the line about the node's return has it."""
    node, stall_ms = report.node, report.event.longest_ms
    if not is_stall(report.event) or index.near(report, is_about("returned", node), "", GRACE_MS):
        return None
    if index.before(report, is_start, node, GRACE_MS):
        return None  # A process loads its modules and its state in its first seconds.
    words = f"stalled for {length_of_time(stall_ms) if stall_ms else 'a moment'}."
    return line_about(report, node, Tone.WARN, words, "overload", series="stall", hint=wording.STALL_HINT)
