"""Check `recovery.pml` and `majority.pml` with Spin. design/recovery.md#the-model explains the models.

`pytest -s` prints the number of states, and the steps of each counterexample.
"""

import re
import shutil
import subprocess
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.needs import missing
from tests.support.sampling import sample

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
    # Before `form`, the operator stops every old process that does not take part.
    "OPERATOR_CHECKS": ("TWO_DOMAINS_GRANT", Limits(grants=1, faults=2)),
    # A record voids the permit.
    "PERMIT_USED_ONCE": ("TWO_DOMAINS_GRANT", Limits(grants=1)),
    # A node ignores a running bound from another host. Otherwise, two moved volumes give two holders.
    "HOST_CHECKED": ("TWO_DOMAINS_GRANT", Limits(grants=1, faults=2)),
    # A node ignores a restored bound.
    "RESTORE_DETECTED": ("TWO_DOMAINS_GRANT", Limits(grants=1, faults=1)),
    # Bounds count only if their lineages include every member that they name.
    "ALL_ACCOUNTED": ("TWO_DOMAINS_GRANT", Limits(joins=1, grants=1, faults=1)),
    # A joining process keeps its predecessor's bound.
    "BOUND_CARRIED": ("TWO_DOMAINS_GRANT", Limits(joins=1, grants=1)),
    # A leader syncs its bound before it grants.
    "BOUND_BEFORE_GRANT": ("TWO_DOMAINS_GRANT", Limits(grants=1)),
    # A bound for a new epoch covers the leases of removed members.
    "BOUND_COVERS_REMOVED": ("TWO_DOMAINS_GRANT", Limits(joins=1, grants=1, faults=1)),
    # A bound covers the rest of the quarantine.
    "BOUND_COVERS_QUARANTINE": ("TWO_DOMAINS_GRANT", Limits(domains=3, grants=1)),
    # A leader syncs the epoch before it promotes a learner.
    "EPOCH_BEFORE_PROMOTION": ("TWO_DOMAINS_GRANT", Limits(joins=1, grants=1, prepares=1)),
    # A member of a discarded domain reports its bound when it leaves, not when it promises.
    "BOUND_AT_RECORD": ("TWO_DOMAINS_GRANT", Limits(grants=1, resumes=1)),
    # The bound of a resumed member covers the leases that it saved.
    "BOUND_COVERS_RESUMED": ("TWO_DOMAINS_GRANT", Limits(grants=1, resumes=1)),
    # After its saved state has expired, a node waits for the longest recent lease.
    "RECENT_LEASE_COUNTS": ("TWO_DOMAINS_GRANT", Limits(grants=1, faults=1, resumes=1)),
    # A process voids the saved state before it acts, also if it does not resume.
    "SAVED_VOIDED": ("TWO_DOMAINS_GRANT", Limits(resumes=1)),
    # A node discards a copied or restored state.
    "SAVED_COPY_DETECTED": ("TWO_DOMAINS_GRANT", Limits(resumes=1)),
    # After `form`, a majority of hosts that were given up does not resume.
    "OLD_HOSTS_STAY_OFF": ("TWO_DOMAINS_GRANT", Limits(grants=1, faults=2, resumes=1)),
    # The marks of the leader and of a follower cover each grant.
    "MARK_BEFORE_GRANT": ("TOKENS_FALL", Limits(grants=1)),
    # A node checks the first token against its mark again when it records a domain.
    "MARK_CHECKED_AGAIN": ("TOKENS_FALL", Limits(grants=1)),
    # The wall clock is right whenever state has been lost.
    "CLOCK_OR_STATE": ("TOKENS_FALL", Limits(grants=1, faults=1)),
    # A resumed leader raises the fencing tokens to the clock's value.
    "TOKENS_RAISED": ("TOKENS_FALL", Limits(grants=1, faults=1, resumes=1)),
    # Preparing a directory uses up its generation. Otherwise, an abandoned host evicts its successor.
    "GENERATION_SPENT": ("RETIRED_NODE_VOTES", Limits(joins=1, prepares=2)),
    # A lost or outdated cluster directory gets a generation from the clock that is above every spent one.
    "CLOCK_ADVANCES": ("RETIRED_NODE_VOTES", Limits(joins=1, faults=1, prepares=2)),
    # A command reports success only after a node that stays has stored the new node list.
    "LIST_STORED": ("RETIRED_NODE_VOTES", Limits(joins=1, prepares=1)),
    # Automatic recovery refuses if a majority survives or has resumed.
    "MAJORITY_REFUSED": ("RECOVERY_DISCARDS_LOCKS", Limits(grants=1, resumes=1)),
    # Nobody runs both a cleanly stopped volume and its block-level clone. Otherwise, two clones recover beside the
    # originals.
    "NO_CLONES": ("RECOVERY_DISCARDS_LOCKS", Limits(grants=1, faults=2, resumes=1)),
    # A process is in its directory's lineage before it asks to join.
    "JOIN_ANNOUNCED": ("NEEDS_OPERATOR", Limits(joins=1, grants=1)),
    # A joining process keeps its predecessor's epoch and lineage.
    "EPOCH_CARRIED": ("NEEDS_OPERATOR", Limits(joins=1, grants=1)),
    # A process names a recovered domain in its bound before it records that domain.
    "RECOVERY_ANNOUNCED": ("NEEDS_OPERATOR", Limits(domains=3, grants=1)),
    # A lineage continues in a recovered domain.
    "LINEAGE_SPANS": ("NEEDS_OPERATOR", Limits(domains=3, grants=1)),
    # A surviving learner does not count towards a majority.
    "VOTERS_ONLY": ("NEEDS_OPERATOR", Limits(joins=1, grants=1)),
    # A clean stop proves an exit on any host.
    "CLEAN_STOP_TRUSTED": ("NEEDS_OPERATOR", Limits(grants=1, resumes=1)),
    # An emptied directory counts for no majority.
    "EMPTY_EXCLUDED": ("TWO_DOMAINS_GRANT", Majority()),
    # A longer lease needs the covers of a majority.
    "LEASE_ON_MAJORITY": ("TWO_DOMAINS_GRANT", Majority()),
    # So does a higher mark.
    "MARK_ON_MAJORITY": ("TOKENS_FALL", Majority(grants=2)),
    # Lower limits apply as soon as the leader issues them.
    "LOWER_AT_ONCE": ("TWO_DOMAINS_GRANT", Majority(long=1)),
    # Each open cover includes every live lease.
    "COVER_OUTLASTS": ("TWO_DOMAINS_GRANT", Majority(long=1)),
    # A directory ignores an older cover.
    "NEVER_BACK": ("TWO_DOMAINS_GRANT", Majority()),
    # A stale cover never reaches a directory's next process.
    "SENT_TO_MEMBERS": ("TWO_DOMAINS_GRANT", Majority(covers=2, long=1)),
    # The cover is closed before the roster changes.
    "CLOSED_FOR_CHANGE": ("TWO_DOMAINS_GRANT", Majority(covers=0, grants=0, target=0b01011)),
    # It is also closed before a process without covers joins.
    "CLOSED_FOR_PLAIN": ("TWO_DOMAINS_GRANT", Majority(covers=0, plain=1)),
    # Closing takes a majority of the disks.
    "CLOSED_ON_MAJORITY": ("TWO_DOMAINS_GRANT", Majority(plain=1)),
    # A directory with a newer, closed cover takes no part.
    "NEWEST_DECIDES": ("TWO_DOMAINS_GRANT", Majority(plain=1)),
    # A recovery uses the highest limits of its participants, not only the newest.
    "HIGHEST_LIMITS": ("TWO_DOMAINS_GRANT", Majority(covers=2, long=1)),
    # Every participant has outwaited the lease.
    "ALL_SILENT": ("TWO_DOMAINS_GRANT", Majority(covers=0, long=1)),
    # An offer lapses when its node hears a leader.
    "OFFER_LAPSES": ("TWO_DOMAINS_GRANT", Majority(covers=0, long=1)),
    # A participant leaves its domain before it records the next.
    "PARTICIPANTS_LEAVE": ("TWO_DOMAINS_GRANT", Majority(covers=0)),
    # It syncs the first token, which orders the domains.
    "FLOOR_RECORDED": ("TWO_DOMAINS_GRANT", Majority(domains=3, covers=0)),
    # `form` voids the covers of its participants.
    "FORM_VOIDS": ("TWO_DOMAINS_GRANT", Majority(domains=3, covers=0, grants=0, target=0b01011, form=1)),
    # After `form`, a majority of hosts that were given up is erased.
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


@pytest.mark.parametrize("name", sample(SEARCHES, ["resuming-and-replacement", "majority-opt-out"]))
def test_the_properties_hold_in_every_state(name, tmp_path):
    report = search(tmp_path, SEARCHES[name])
    assert "errors: 0" in report, report
    assert not re.search("not completed|too small|MEMLIM|out of memory", report), report
    print(name, re.search(r"\S+ states, stored", report)[0])


@pytest.mark.parametrize("name", sample(ASSUMPTIONS, ["BOUND_BEFORE_GRANT", "MARK_ON_MAJORITY"]))
def test_each_assumption_is_needed(name, tmp_path):
    violation, limits = ASSUMPTIONS[name]
    assert f"assertion violated {violation} " in search(tmp_path, limits, off=name)
