"""Keep a change from removing the last copy of a period of the history. Nothing here does I/O.

The nodes copy by themselves. A command only waits for them, and only while they make progress.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence

from ticketing.common.advice import Prose, cmd
from ticketing.operate.console.cells import text, utc
from ticketing.operate.console.words import listed
from ticketing.operate.membership.model import Change, Facts, ReplaceChange, Run, Wait
from ticketing.protocol.releases import FINISHED
from ticketing.protocol.reports.models import STOPPED, HistoryStatus
from ticketing.server.history import periods
from ticketing.server.history.periods import Period
from ticketing.server.node.management.history import TIME_LIMIT_MS

STALLED_S = 30.0
"""A command stops waiting after this long without progress. A node has tried another source by then."""
LIMITS_SLACK_MS = 60_000
"""Nodes with equal limits delete at slightly different moments, which is no loss."""
PERIODS_SHOWN = 3

type Histories = Mapping[str, HistoryStatus]
"""By node name."""


def progress_mark(facts: Facts) -> object:
    """Return a value that changes while some node copies."""
    return [(name, history.copied_bytes) for name, history in _histories(facts).items()]


def wait_before(change: Change, facts: Facts, run: Run) -> Wait | None:
    """Return the wait for the nodes that stay, while they copy what only the leaving ones have."""
    leaving, staying = _sides(facts, _leaving(change))
    return None if change.form else _wait(_awaited(leaving, staying), list(leaving), staying, facts, run)


def wait_after(facts: Facts, run: Run) -> Wait | None:
    """Return the wait for a second copy of each period, because the operator may stop the next node at once."""
    for name in _histories(facts):
        one, others = _sides(facts, [name])
        if step := _wait(_awaited(one, others), [name], others, facts, run):
            return step
    return None


def _wait(
    awaited: list[Period], holders: list[str], others: Histories, facts: Facts, run: Run
) -> Wait | None:
    if not awaited or not _copies(facts) or run.history_stalled_s >= STALLED_S:
        return None
    lines: list[Prose] = [f"waiting for a copy of the history that only {listed(holders)} can provide"]
    # A pipe gets each new line, so the percentage moves in steps.
    lines += (
        f"{name} has copied {history.copy.percent // 5 * 5} % from {text(history.copy.source)}"
        for name, history in others.items()
        if history.copy.source
    )
    return Wait(None, dict.fromkeys(lines), for_history=True)


def warnings_before(change: Change, facts: Facts) -> Iterator[Prose]:
    """Say what a change will lose, once the command has stopped waiting."""
    if not _copies(facts):
        if any(status.process.settings.get("history.enabled", True) for status in facts.statuses):
            yield (
                "the nodes do not copy the history until the upgrade is finished, so a period is lost with the last"
                " node that recorded it; to keep the history, run " + cmd.FINISH_UPGRADE + " first"
            )
        return
    leaving, staying = _sides(facts, _leaving(change))
    lost = _awaited(leaving, staying)
    why = _why_not_copied(staying) if lost else "the other nodes' settings leave no room for it"
    lost += (each for each in _only_on(leaving, staying) if each[1] - each[0] > LIMITS_SLACK_MS)
    if lost:
        problem = f"the history {_shown(lost)} will be lost with {listed(leaving)}, because {why}"
        yield problem + "; to save it, first run " + cmd.LOCKS_HISTORY(export="jsonl")
    dead = [name for name in _leaving(change) if name in facts.silent]
    if dead and (lacking := _shared_gaps(staying)):
        yield (
            f"the other nodes lack the history {_shown(lacking)}; if {listed(dead)} recorded it, it is lost with"
            " the old directory"
        )


def warnings_after(facts: Facts) -> Iterator[Prose]:
    """Name the periods that still have one copy, once the command has stopped waiting."""
    for name in _histories(facts) if _copies(facts) else ():
        one, others = _sides(facts, [name])
        if awaited := _awaited(one, others):
            yield (
                f"only {name} has the history {_shown(awaited)}, because {_why_not_copied(others)}; save it with "
                + cmd.LOCKS_HISTORY(export="jsonl")
                + " before you replace that node"
            )


def _copies(facts: Facts) -> bool:
    return not facts.statuses or any(status.cluster_version >= FINISHED for status in facts.statuses)


def _leaving(change: Change) -> Sequence[str]:
    return [change.name] if isinstance(change, ReplaceChange) else change.remove


def _histories(facts: Facts) -> Histories:
    return {status.place: status.process.history for status in facts.statuses}


def _sides(facts: Facts, names: Sequence[str]) -> tuple[Histories, Histories]:
    """Return the histories of the named nodes, and of the others. Both lack the nodes that keep none."""
    kept = {name: history for name, history in _histories(facts).items() if history.enabled}
    named = {name: history for name, history in kept.items() if name in names}
    return named, {name: history for name, history in kept.items() if name not in names}


def _recorded(histories: Histories) -> list[Period]:
    """Return the periods that at least one of the nodes has."""
    return periods.union(
        period
        for history in histories.values()
        if history.since_ms
        for period in periods.without(
            [(int(max(history.since_ms, history.keeps_from_ms)), TIME_LIMIT_MS)],
            ((int(gap.from_ms), int(gap.to_ms)) for gap in history.gaps),
        )
    )


def _only_on(holders: Histories, others: Histories) -> list[Period]:
    return periods.without(_recorded(holders), _recorded(others))


def _awaited(holders: Histories, others: Histories) -> list[Period]:
    """Return what only `holders` have, and what one of the `others` has room for."""
    room_from_ms = min((int(history.keeps_from_ms) for history in others.values()), default=TIME_LIMIT_MS + 1)
    return periods.without(_only_on(holders, others), [(0, room_from_ms - 1)])


def _shared_gaps(histories: Histories) -> list[Period]:
    """Return the gaps that no node can fill. While they all were stopped, no majority could grant."""
    gaps = [gap for history in histories.values() for gap in history.gaps if gap.why != STOPPED]
    return periods.without(((int(gap.from_ms), int(gap.to_ms)) for gap in gaps), _recorded(histories))


def _why_not_copied(histories: Histories) -> str:
    faults = (f"on {name}, {text(each.copy_fault)}" for name, each in histories.items() if each.copy_fault)
    return next(faults, "no other node has copied it")


def _shown(found: Iterable[Period]) -> str:
    joined = periods.union(found)
    named = [
        f"from {utc(from_ms)} " + ("UTC on" if to_ms == TIME_LIMIT_MS else f"to {utc(to_ms)} UTC")
        for from_ms, to_ms in joined[-PERIODS_SHOWN:]
    ]
    more = len(joined) - len(named)
    return listed([*named, *([f"of {more} earlier periods"] if more else [])])
