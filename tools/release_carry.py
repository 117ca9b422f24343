"""Carry the results of the suites that cannot see a repair over that repair's commit."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Sequence

from tools.release_areas import sees
from tools.release_record import (
    PASSED,
    RECORD,
    count_attempts,
    digest,
    git,
    index_of,
    pages_of,
    record,
    recorded,
)
from tools.release_suites import SEARCHED, Suite


def carry(
    suites: Sequence[Suite], chosen: Sequence[Suite], revision: str, reason: str, release: str
) -> list[str]:
    """Carry the results of `chosen` from the commit's parent to the commit, and return those suites' names."""
    commit = _resolve(revision)
    changed = git("diff", "--name-only", "--no-renames", "-z", f"{commit}^", commit).decode().split("\0")
    changed = [path for path in changed if path not in ("", str(RECORD), SEARCHED)]
    carried = []
    with index_of(f"{commit}^") as before, index_of(commit) as after:
        untried = [suite.name for suite in suites if not _has_passed_once(suite, before, release)]
        if untried:
            sys.exit(
                f"Cannot carry results, because these suites have not passed for {release} yet: {', '.join(untried)}."
                " Run `make release-check` first."
            )
        for suite in chosen:
            sees_commit = sees(suite.name, changed) or pages_of(suite, before) != pages_of(suite, after)
            if sees_commit or not _passes(suite, before) or _passes(suite, after):
                continue
            entry = recorded()[suite.name]
            entry["inputs"] = digest(suite, after)
            entry["carried"] = [*entry.get("carried", []), {"commit": commit, "reason": reason}]
            record(suite.name, entry)
            carried.append(suite.name)
    return carried


def _resolve(revision: str) -> str:
    try:
        git("merge-base", "--is-ancestor", "--end-of-options", revision, "HEAD")
        git("rev-parse", "--verify", "--quiet", f"{revision}^")
    except subprocess.CalledProcessError:
        sys.exit(
            f"Cannot carry results over {revision}: it is no repair on this branch. Name a commit from `git log`."
        )
    return git("rev-parse", "--short=12", f"{revision}^{{commit}}").decode().strip()


def _passes(suite: Suite, index: str) -> bool:
    entry = recorded().get(suite.name)
    return entry is not None and (entry["result"], entry["inputs"]) == (PASSED, digest(suite, index))


def _has_passed_once(suite: Suite, index: str, release: str) -> bool:
    """A result of an earlier release counts too, if the suite's files have not changed since."""
    attempts, failures = count_attempts(suite.name, release)
    return attempts > failures or _passes(suite, index)
