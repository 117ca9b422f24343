"""Check `recovery.pml` exhaustively with Spin. docs/internals/recovery.md#the-model explains the model.

`pytest -s` prints the number of states, and the steps of each counterexample.
"""

import re
import shutil
import subprocess
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.needs import missing

pytestmark = pytest.mark.slow

MODEL = Path(__file__).with_name("recovery.pml")


class Limits(NamedTuple):
    """How often each event may happen. Restarts and delays are unlimited."""

    domains: int = 2
    joins: int = 0
    grants: int = 0
    faults: int = 0
    prepares: int = 0
    resumes: int = 0
    """With 1, members stop cleanly and resume any number of times."""


SEARCHES = {
    "faults": Limits(joins=1, grants=2, faults=3),
    "three-domains": Limits(domains=3, grants=2, faults=1),
    "interrupted-recovery": Limits(domains=3, joins=1, grants=1),
    "leases-and-replacement": Limits(joins=1, grants=1, prepares=1),
    "generations": Limits(joins=2, faults=1, prepares=2),
    "resuming": Limits(joins=1, grants=1, faults=2, resumes=1),
    "resuming-and-replacement": Limits(grants=1, prepares=1, resumes=1),
}

ASSUMPTIONS = {
    "OPERATOR_CHECKS": ("TWO_DOMAINS_GRANT", Limits(grants=1, faults=2)),
    "PERMIT_USED_ONCE": ("TWO_DOMAINS_GRANT", Limits(grants=1)),
    "HOST_CHECKED": ("TWO_DOMAINS_GRANT", Limits(grants=1, faults=2)),
    "RESTORE_DETECTED": ("TWO_DOMAINS_GRANT", Limits(grants=1, faults=1)),
    "ALL_ACCOUNTED": ("TWO_DOMAINS_GRANT", Limits(joins=1, grants=1, faults=1)),
    "BOUND_CARRIED": ("TWO_DOMAINS_GRANT", Limits(joins=1, grants=1)),
    "BOUND_BEFORE_GRANT": ("TWO_DOMAINS_GRANT", Limits(grants=1)),
    "BOUND_COVERS_REMOVED": ("TWO_DOMAINS_GRANT", Limits(joins=1, grants=1, faults=1)),
    "BOUND_COVERS_QUARANTINE": ("TWO_DOMAINS_GRANT", Limits(domains=3, grants=1)),
    "EPOCH_BEFORE_PROMOTION": ("TWO_DOMAINS_GRANT", Limits(joins=1, grants=1, prepares=1)),
    "BOUND_AT_RECORD": ("TWO_DOMAINS_GRANT", Limits(grants=1, resumes=1)),
    "BOUND_COVERS_RESUMED": ("TWO_DOMAINS_GRANT", Limits(grants=1, resumes=1)),
    "RECENT_LEASE_COUNTS": ("TWO_DOMAINS_GRANT", Limits(grants=1, faults=1, resumes=1)),
    "SAVED_VOIDED": ("TWO_DOMAINS_GRANT", Limits(resumes=1)),
    "SAVED_COPY_DETECTED": ("TWO_DOMAINS_GRANT", Limits(resumes=1)),
    "OLD_HOSTS_STAY_OFF": ("TWO_DOMAINS_GRANT", Limits(grants=1, faults=2, resumes=1)),
    "MARK_BEFORE_GRANT": ("TOKENS_FALL", Limits(grants=1)),
    "MARK_CHECKED_AGAIN": ("TOKENS_FALL", Limits(grants=1)),
    "CLOCK_OR_STATE": ("TOKENS_FALL", Limits(grants=1, faults=1)),
    "TOKENS_RAISED": ("TOKENS_FALL", Limits(grants=1, faults=1, resumes=1)),
    "GENERATION_SPENT": ("RETIRED_NODE_VOTES", Limits(joins=1, prepares=2)),
    "CLOCK_ADVANCES": ("RETIRED_NODE_VOTES", Limits(joins=1, faults=1, prepares=2)),
    "LIST_STORED": ("RETIRED_NODE_VOTES", Limits(joins=1, prepares=1)),
    "MAJORITY_REFUSED": ("RECOVERY_DISCARDS_LOCKS", Limits(grants=1, resumes=1)),
    "NO_CLONES": ("RECOVERY_DISCARDS_LOCKS", Limits(grants=1, faults=2, resumes=1)),
    "JOIN_ANNOUNCED": ("NEEDS_OPERATOR", Limits(joins=1, grants=1)),
    "EPOCH_CARRIED": ("NEEDS_OPERATOR", Limits(joins=1, grants=1)),
    "RECOVERY_ANNOUNCED": ("NEEDS_OPERATOR", Limits(domains=3, grants=1)),
    "LINEAGE_SPANS": ("NEEDS_OPERATOR", Limits(domains=3, grants=1)),
    "VOTERS_ONLY": ("NEEDS_OPERATOR", Limits(joins=1, grants=1)),
    "CLEAN_STOP_TRUSTED": ("NEEDS_OPERATOR", Limits(grants=1, resumes=1)),
}
"""Each switch, the violation that follows without it, and limits that are enough to reach that."""


def search(folder, limits, off=None):
    """Return the verifier's report."""
    if not (shutil.which("spin") and shutil.which("gcc")):
        missing("the model needs Spin and a C compiler (Debian: apt-get install spin gcc)")

    def run(*command):
        done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=1800, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    shutil.copy(MODEL, folder)
    values = {name.upper(): value for name, value in limits._asdict().items()}
    values |= {name: int(name != off) for name in ASSUMPTIONS}
    spin = ("spin", *(f"-D{name}={value}" for name, value in values.items()))
    run(*spin, "-a", MODEL.name)
    # Every step touches shared state, so partial order reduction would only cost time.
    optimization = "-O1" if off is None or limits.prepares else "-O0"
    run("gcc", optimization, "-w", "-DSAFETY", "-DNOREDUCE", "-DMEMLIM=2000", "-o", "pan", "pan.c")
    report = run("./pan", "-n", "-w23")
    if off is not None and "assertion violated" in report:
        print(steps(run(*spin, "-t", "-p", MODEL.name)))
    return report


def steps(trail):
    """Reduce Spin's replay to the first line of each step."""
    lines, found = MODEL.read_text().splitlines(), {}
    for step, process, line in re.findall(
        r"^ *(\d+):\s+proc +(\d+ \(\w+):\d+\) \S+:(\d+)", trail, re.MULTILINE
    ):
        found.setdefault(step, f"{process}) line {line}: {lines[int(line) - 1].strip()}")
    return "\n".join(found.values())


@pytest.mark.parametrize("name", SEARCHES)
def test_the_properties_hold_in_every_state(name, tmp_path):
    report = search(tmp_path, SEARCHES[name])
    assert "errors: 0" in report, report
    assert not re.search("not completed|too small|MEMLIM|out of memory", report), report
    print(name, re.search(r"\S+ states, stored", report)[0])


@pytest.mark.parametrize("name", ASSUMPTIONS)
def test_each_assumption_is_needed(name, tmp_path):
    violation, limits = ASSUMPTIONS[name]
    assert f"assertion violated {violation} " in search(tmp_path, limits, off=name)
