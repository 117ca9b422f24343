"""The sentences for reports that need no other report to be understood."""

import re
from collections import Counter
from collections.abc import Sequence

from ticketing.common.advice import Prose, cmd
from ticketing.operate.api_client.events import Report
from ticketing.operate.api_client.keys import with_token_name
from ticketing.operate.console.numbers import duration
from ticketing.operate.console.output import is_terminal
from ticketing.operate.console.story.line import Line, named
from ticketing.operate.console.text import Tone
from ticketing.operate.console.words import counted, listed, sentence
from ticketing.protocol.reports import audit
from ticketing.protocol.reports.models import StreamEvent

NAMES_SHOWN = 3
STALL_HINT = "Check whether the host is short of CPU time or memory."

_QUOTAS = cmd.TOKEN_LIST + " shows the quotas, and " + cmd.CLIENTS + " who uses them."
_QUEUES = cmd.LOCKS_LIST(sort="hot") + " shows the busiest keys."
_CLIENTS = cmd.CLIENTS + " shows what each client holds and waits for."
_REFUSALS: dict[str, tuple[str, Prose]] = {
    "busy_max_waiting": ("{token} reached its quota of waiting requests", _QUOTAS),
    "busy_max_held": ("{token} reached its quota of held locks", _QUOTAS),
    "busy_key": ("a key's queue was full", _QUEUES),
    "busy_waiters": ("the leader's queues were full", _QUEUES),
    "busy_overload": ("more requests came than the leader could serve in time", _QUEUES),
    "busy_session": ("a client had too many waiting requests", _CLIENTS),
    "busy_keys": ("the cluster reached its limit of keys", _CLIENTS),
    "too_many_sessions": ("{nodes} had too many clients", _CLIENTS),
    "held_back_full": ("too many requests waited for a leader", ""),
    "busy_disk": ("{nodes} could not write to the disk", ""),
    "busy_clock": ("the leader failed the clock check", cmd.CLOCK + " compares the clocks."),
}


def is_load(event: StreamEvent) -> bool:
    """Return whether a report is about requests or locks. Those can come many times a second."""
    return event.kind == "lock" or (event.kind, event.what) == ("overload", "counts")


def load_line(report: Report) -> Line:
    """Describe a report for which `is_load` is true."""
    event = report.event
    hint: Prose = ""
    client = with_token_name(event.name or "an unnamed client", event.token_name)
    match event.what:
        case "counts":
            series = f"refused {_main_reason([report])}"
            words, hint = refusals([report], "")
        case "expired":
            series = "expired"
            words = f"The lease on {event.key} expired while {client} held it (token {event.token})."
        case "revoked":
            series = f"revoked {event.who} {event.why}"
            cause = as_asked(event.who, event.why)
            words = f"The lock {event.key} of {client} (token {event.token}) was revoked{cause}."
        case _:
            series = f"skipped {client}"
            words = (
                f"The leader skipped the waiters of {client} for {event.key}: that client does not answer."
            )
    return Line(report, report.time_ms, Tone.WARN, event.kind, words, series=series, hint=hint)


def refusals(reports: Sequence[Report], when: str) -> tuple[str, Prose]:
    """Return the sentence and the hint for some refused requests."""
    counts = _counts(reports)
    tokens = [name for report in reports for name in report.event.token_names if name]
    subjects = {
        "token": f"the client token {_some(tokens)}" if len(set(tokens)) == 1 else "a client token",
        "nodes": named([report.node for report in reports]),
    }
    causes = [
        _REFUSALS[reason][0].format(**subjects) if reason in _REFUSALS else reason
        for reason, _ in counts.most_common()
    ]
    total, which = counts.total(), f" (tokens {_some(tokens)})" if len(set(tokens)) > 1 else ""
    refused = f"{counted(total, 'request')} {'was' if total == 1 else 'were'} refused"
    return f"{refused}{when}: {listed(causes)}{which}.", _REFUSALS.get(_main_reason(reports), ("", ""))[1]


def ends_of_grants(reports: Sequence[Report], when: str) -> tuple[str, Prose]:
    """Return the sentence and the hint for several expiries, or for several revocations with one reason."""
    events = [report.event for report in reports]
    keys = _some([event.key for event in events])
    holders = _some(
        [with_token_name(event.name or "an unnamed client", event.token_name) for event in events]
    )
    hint = cmd.LOCKS_HISTORY(kind=events[0].what) + " lists them."
    if events[0].what == "revoked":
        cause = as_asked(events[0].who, events[0].why)
        return f"{len(events):,} locks of {holders} were revoked{when}{cause}: {keys}.", hint
    # A node reports at most ten expiries a second.
    return f"At least {len(events):,} leases of {holders} expired{when}: {keys}.", hint


def _counts(reports: Sequence[Report]) -> Counter[str]:
    counts: Counter[str] = Counter()
    for report in reports:
        counts.update(report.event.counts)
    return counts


def _main_reason(reports: Sequence[Report]) -> str:
    return next((reason for reason, _ in _counts(reports).most_common(1)), "")


def _some(names: Sequence[str]) -> str:
    """List the most frequent names, and count the others."""
    ranked = [name for name, _ in Counter(names).most_common()]
    if len(ranked) > NAMES_SHOWN:
        ranked[NAMES_SHOWN - 1 :] = [f"{len(ranked) - NAMES_SHOWN + 1:,} others"]
    return listed(ranked)


def as_asked(who: str | None, why: str | None) -> str:
    """Return `, as root@ops-1 asked (upgrade)`, or "" if nobody is named."""
    return f", as {_operator(who)} asked{f' ({why})' if why else ''}" if who else ""


def requested(command: Report | None) -> str:
    """Return `as_asked` for the audit report of an operator's command."""
    return "" if command is None else as_asked(command.event.facts.get("who"), command.event.facts.get("why"))


def _operator(who: object) -> str:
    return str(who).rpartition(" at ")[0] or str(who)


def audit_sentence(report: Report) -> str:
    """Describe an audit report by itself. For an action that only a newer node knows, use that node's own words."""
    event = report.event
    facts = event.facts | ({"who": _operator(event.facts["who"])} if "who" in event.facts else {})
    own = event.facts.get("message") or event.event
    return audit.sentence(event.action, report.node, facts) or f"{report.node} reports: {sentence(str(own))}"


def short_paths(text: str) -> str:
    """Name the history's files from the state directory on, because a whole path may not fit a line."""
    return re.sub(r"/\S*/(?=history/)", "", text)


def length_of_time(ms: float) -> str:
    """Return a duration for standard output. A pipe gets `412 ms`, `65 s`, `4 min` or `3 h`."""
    if is_terminal():
        return duration(ms)
    for unit, size_ms, below in (("ms", 1, 1_000), ("s", 1_000, 120), ("min", 60_000, 120)):
        if round(ms / size_ms) < below:
            return f"{ms / size_ms:.0f} {unit}"
    return f"{ms / 3_600_000:,.0f} h"
