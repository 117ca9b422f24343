"""The sentences for reports that need no other report to be understood."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence

from ticketing.admin.events import Report
from ticketing.admin.keys import with_token_name
from ticketing.advice import Prose, cmd
from ticketing.console.story.line import Line, named
from ticketing.console.text import Tone
from ticketing.console.words import counted, length_of_time, listed, sentence
from ticketing.reports.models import StreamEvent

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
_COMMANDS = {
    "POST /v1/leave": "stop",
    "POST /v1/transfer": "hand over the leadership",
    "POST /v1/reload": "reload its settings",
    "POST /v1/form": "form a new domain",
    "POST /v1/disconnect": "disconnect clients",
    "POST /v1/resize": "resize the cluster",
    "DELETE /v1/resize": "undo the resize",
    r"POST /v1/members/(.+)/replace": r"replace \1",
    r"DELETE /v1/members/(.+)/replace": r"undo the replacement of \1",
    r"POST /v1/locks/.+/revoke": "revoke a lock",
}
_MEMBERSHIP = {
    r"(\S+): learner \S+ removed: (.*)": r"\1 could not join the cluster: \2.",
    r"(\S+): replacement \S+ undone by (.*)": r"The replacement of \1 was undone (\2).",
    r"resize to (.*) planned (\(.*)": r"A resize to \1 began \2.",
    r"resize: the voters become (.*)": r"The cluster now consists of \1.",
    r"resize undone (.*)": r"The resize was undone \1.",
}
"""The leader logs these steps as sentences, without fields."""
_OUTSIDE = re.compile(r"(\S+): (outside|unclear|rate), (-?[\d.]+) ms")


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


def command_sentence(report: Report) -> str:
    """Describe an operator's command, whether the node accepted or refused it."""
    facts = report.event.facts
    route = str(facts.get("command"))
    why = f" ({facts['why']})" if facts.get("why") else ""
    action = _translated(route, _COMMANDS) or f"run {route}"
    request = f"{_operator(facts.get('who'))} asked {report.node} to {action}{why}"
    return f"{request}, but it refused: {facts['reason']}." if facts.get("reason") else f"{request}."


def audit_sentence(report: Report) -> str:
    """Describe an audit report that has no rule of its own, such as one of a newer node."""
    event = report.event
    own = event.facts.get("message") or event.event
    return _translated(event.event, _MEMBERSHIP) or f"{report.node} reports: {sentence(str(own))}"


def _translated(text: str, templates: dict[str, str]) -> str:
    for pattern, template in templates.items():
        if found := re.fullmatch(pattern, text):
            return found.expand(template)
    return ""


def short_paths(text: str) -> str:
    """Name the history's files from the state directory on, because a whole path may not fit a line."""
    return re.sub(r"/\S*/(?=history/)", "", text)


def clock_fault(event: StreamEvent) -> str:
    """Return what a node has measured when its clock check failed, or "" if it has no measurement."""
    found = [each for each in map(_OUTSIDE.fullmatch, event.outside) if each]
    if apart := [each for each in found if each[2] == "outside"]:
        offset_ms = -float(apart[0][3])
        side = "ahead of" if offset_ms > 0 else "behind"
        return f"its clock is {length_of_time(abs(offset_ms))} {side} that of {apart[0][1]}"
    if any(each[2] == "rate" for each in found):
        return "its clock runs at another speed than the others"
    return "the network is too slow to compare the clocks" if found else ""
