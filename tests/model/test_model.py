"""Check `recovery.pml` and `majority.pml` with Spin. docs/internals/recovery.md#the-model explains the models.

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


class Limits(NamedTuple):
    """How often each event may happen. Restarts and delays are unlimited."""

    domains: int = 2
    joins: int = 0
    grants: int = 0
    faults: int = 0
    prepares: int = 0
    resumes: int = 0
    """With 1, members stop cleanly and resume any number of times."""


class Majority(NamedTuple):
    """The limits of `majority.pml`. Restarts, rejoins and delays are unlimited."""

    domains: int = 2
    covers: int = 1
    grants: int = 1
    elections: int = 0
    long: int = 0
    """With 1, the first cover allows a long lease."""
    target: int = 0
    """The voting directories after a change, as a bit mask."""
    plain: int = 0
    """With 1, a process that keeps no covers may join and leave."""
    form: int = 0
    """With 1, the change is an operator's `form`."""


SEARCHES = {
    "faults": Limits(joins=1, grants=2, faults=3),
    "three-domains": Limits(domains=3, grants=2, faults=1),
    "interrupted-recovery": Limits(domains=3, joins=1, grants=1),
    "leases-and-replacement": Limits(joins=1, grants=1, prepares=1),
    "generations": Limits(joins=2, faults=1, prepares=2),
    "resuming": Limits(joins=1, grants=1, faults=2, resumes=1),
    "resuming-and-replacement": Limits(grants=1, prepares=1, resumes=1),
    "majority-leaders": Majority(covers=2, grants=2, elections=1, long=1),
    "majority-twice": Majority(domains=3),
    "majority-opt-out": Majority(covers=2, plain=1),
    "majority-replacement": Majority(covers=2, target=0b01011),
    "majority-resize": Majority(target=0b11111, elections=1),
    "majority-form": Majority(domains=3, target=0b01011, form=1),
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
    "EMPTY_EXCLUDED": ("TWO_DOMAINS_GRANT", Majority()),
    "LEASE_ON_MAJORITY": ("TWO_DOMAINS_GRANT", Majority()),
    "MARK_ON_MAJORITY": ("TOKENS_FALL", Majority(grants=2)),
    "LOWER_AT_ONCE": ("TWO_DOMAINS_GRANT", Majority(long=1)),
    "COVER_OUTLASTS": ("TWO_DOMAINS_GRANT", Majority(long=1)),
    "NEVER_BACK": ("TWO_DOMAINS_GRANT", Majority()),
    "SENT_TO_MEMBERS": ("TWO_DOMAINS_GRANT", Majority(covers=2, long=1)),
    "CLOSED_FOR_CHANGE": ("TWO_DOMAINS_GRANT", Majority(covers=0, grants=0, target=0b01011)),
    "CLOSED_FOR_PLAIN": ("TWO_DOMAINS_GRANT", Majority(covers=0, plain=1)),
    "CLOSED_ON_MAJORITY": ("TWO_DOMAINS_GRANT", Majority(plain=1)),
    "NEWEST_DECIDES": ("TWO_DOMAINS_GRANT", Majority(plain=1)),
    "HIGHEST_LIMITS": ("TWO_DOMAINS_GRANT", Majority(covers=2, long=1)),
    "ALL_SILENT": ("TWO_DOMAINS_GRANT", Majority(covers=0, long=1)),
    "OFFER_LAPSES": ("TWO_DOMAINS_GRANT", Majority(covers=0, long=1)),
    "PARTICIPANTS_LEAVE": ("TWO_DOMAINS_GRANT", Majority(covers=0)),
    "FLOOR_RECORDED": ("TWO_DOMAINS_GRANT", Majority(domains=3, covers=0)),
    "FORM_VOIDS": ("TWO_DOMAINS_GRANT", Majority(domains=3, covers=0, grants=0, target=0b01011, form=1)),
    "OLD_HOSTS_ERASED": (
        "TWO_DOMAINS_GRANT",
        Majority(domains=3, covers=0, grants=0, target=0b11001, form=1),
    ),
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

    model = Path(__file__).with_name("majority.pml" if isinstance(limits, Majority) else "recovery.pml")
    shutil.copy(model, folder)
    values = {name.upper(): value for name, value in limits._asdict().items()}
    values |= {
        name: int(name != off) for name, (_, each) in ASSUMPTIONS.items() if type(each) is type(limits)
    }
    spin = ("spin", *(f"-D{name}={value}" for name, value in values.items()))
    run(*spin, "-a", model.name)
    # Every step touches shared state, so partial order reduction would only cost time.
    optimization = "-O1" if off is None or values.get("PREPARES") else "-O0"
    run("gcc", optimization, "-w", "-DSAFETY", "-DNOREDUCE", "-DMEMLIM=2000", "-o", "pan", "pan.c")
    report = run("./pan", "-n", "-w23")
    if off is not None and "assertion violated" in report:
        print(steps(model, run(*spin, "-t", "-p", model.name)))
    return report


def steps(model, trail):
    """Reduce Spin's replay to the first line of each step."""
    lines, found = model.read_text().splitlines(), {}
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
