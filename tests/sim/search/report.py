"""The text that a search prints."""

from tests.sim.search.search import FAILURES_MAX, Failure, Search, Totals


def failure_text(failure: Failure) -> str:
    return (
        f"FAILED {failure.family.name} seed {failure.seed}: {failure.text}\n"
        f"  Replay: python -m {failure.family.program} --seed {failure.seed}"
    )


def count_text(search: Search) -> str:
    runs = sum(totals.runs for totals in search.totals.values())
    return f"{runs} runs, {len(search.failures)} failed"


def final_text(search: Search) -> str:
    """Repeat the failures at the end, because a night's progress lines push them off the screen."""
    parts = [_family_text(family.name, totals) for family, totals in search.totals.items()]
    parts += map(failure_text, search.failures)
    if len(search.failures) >= FAILURES_MAX:
        parts.append(f"The search stops after {FAILURES_MAX} failures. Fix them, and start it again.")
    return "\n".join([*parts, count_text(search)])


def _family_text(name: str, totals: Totals) -> str:
    if not totals.runs:
        return f"{name}: no run has ended"
    counts = (f"{count:>12} {what}" for what, count in totals.exercised.items())
    return "\n".join(
        [f"{name}: {totals.runs} runs in {totals.spent_s:.0f} s, from seed {totals.first_seed}", *counts]
    )
