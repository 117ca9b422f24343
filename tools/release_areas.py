"""Which release suites can see a repair. `make release-check CARRY=COMMIT` carries only the results of the others."""

from __future__ import annotations

import re
from collections.abc import Iterable
from fnmatch import fnmatch

ALWAYS = "ci"
EVERY_SUITE = ".*"

_LABS = "systemd-and-compose|compose-upgrade|kubernetes.*|machines"
_FIRST_STEPS = "imitated-mac|oldest-dependencies"
_LIBRARY = "released-conformance|exhaustive-(deadlines|rest)"

STORED_FORMATS = (
    "ticketing/cli/commands/context.py ticketing/deploy/kubernetes/release.py ticketing/deploy/kubernetes/secrets.py"
    " ticketing/deploy/kubernetes/store.py ticketing/operate/local/log_file.py ticketing/operate/membership/hosts.py"
    " ticketing/fencing/marks.py clients/go/fencing/fencing.go clients/typescript/src/fencing/marks.ts"
    " clients/jvm/client/src/main/java/ticketing/Fencing.java"
)
"""The files within the areas below that decide what is stored."""

AREAS = {
    STORED_FORMATS: EVERY_SUITE,
    # A suite also sees the pages that it lists.
    "*.md docs/* design/* benchmarks/tables/*": ALWAYS,
    "ticketing/tui/* tests/tui/*": "released-commands|oldest-dependencies",
    "ticketing/cli/* ticketing/console/* ticketing/advice/* ticketing/admin/*"
    " tests/cli/* tests/console/* tests/admin/*": (
        f"released-(commands|interfaces)|exhaustive-(virtual|rest)|systemd-and-compose|{_FIRST_STEPS}"
    ),
    "ticketing/operate/* tests/operate/*": f"released-commands|exhaustive-(virtual|rest)|{_LABS}|{_FIRST_STEPS}",
    "ticketing/deploy/* tests/deploy/* Dockerfile": f"released-commands|exhaustive-(virtual|rest)|{_LABS}",
    "ticketing/gateway/* tests/gateway/*": "released-interfaces|exhaustive-rest",
    "ticketing/client/* ticketing/testing/* *_ticketing/*"
    " tests/client/* tests/testing/* tests/libraries/frameworks/*": (
        "released-(commands|interfaces|python|fencing|conformance)|exhaustive-.*|simulator|new-seeds|mutants-match"
    ),
    "ticketing/fencing/* tests/fencing/*": "released-fencing|exhaustive-rest",
    "clients/rust/* tests/libraries/rust/*": f"released-rust|{_LIBRARY}",
    "clients/typescript/* tests/libraries/typescript/*": f"released-typescript|scale|{_LIBRARY}",
    "clients/go/* tests/libraries/go/*": f"released-go|scale|{_LIBRARY}",
    "clients/jvm/* tests/libraries/jvm/*": f"released-jvm|scale|{_LIBRARY}",
    "tests/conformance/*": "exhaustive-(deadlines|rest)|mutants-match",
    "tests/sim/*": "simulator|models|new-seeds|compiled|exhaustive-virtual",
    "tests/server/*": "compiled|scale|exhaustive-.*|imitated-mac",
    "tests/project/*": "released-.*|compiled|exhaustive-(virtual|rest)|oldest-dependencies",
    "benchmarks/*": "scale|exhaustive-rest",
    "examples/*": "exhaustive-rest",
    # No suite runs differently because of this table, and CI tests it.
    "tools/release_areas.py": ALWAYS,
}
"""From patterns of paths to a pattern of suite names. A file belongs to the first area that matches it.

Every suite sees a file in no area. That is the case for Raft, the lock table, recovery, the rest of the node, the
configuration and the build, and for a new folder until somebody lists it.
"""


def seen_by(path: str) -> str:
    """Return the pattern of the suites that can see a change to this file."""
    for patterns, suites in AREAS.items():
        if any(fnmatch(path, pattern) for pattern in patterns.split()):
            return suites
    return EVERY_SUITE


def sees(suite: str, changed: Iterable[str]) -> bool:
    """Return whether the suite of this name must run again after these files have changed."""
    return suite == ALWAYS or any(re.fullmatch(seen_by(path), suite) for path in changed)
