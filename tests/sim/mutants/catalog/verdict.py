"""Mutants of the verdict's inputs, and of the behaviour that it predicts. `MIX_OF` says which runs expose each."""

from tests.sim.mutants.mutant import Mutant

VERDICT = "ticketing/server/node/membership/verdict.py"
FAULTS = "ticketing/server/node/membership/voter_faults.py"
TOO_MUCH = "the verdict never promises too much"

MIX_OF = {
    Mutant(
        "verdict-ignores-links",
        FAULTS,
        "(FaultKind.LINK, report.unreached)",
        "(FaultKind.LINK, ())",
        "two voters that cannot reach each other count as linked",
        TOO_MUCH,
    ): "cut followers",
    Mutant(
        "verdict-ignores-clocks",
        VERDICT,
        " if not _has(conditions, FaultKind.CLOCK, voter, other)",
        "",
        "a voter whose clock is off counts for the others' gates",
        TOO_MUCH,
    ): "skewed follower",
    Mutant(
        "verdict-ignores-chrony",
        VERDICT,
        "        and not _has(conditions, FaultKind.TIME_SOURCE, voter)\n",
        "",
        "a voter whose chrony check fails counts as a leader",
        TOO_MUCH,
    ): "no chrony",
    Mutant(
        "verdict-ignores-the-leaders-disk",
        VERDICT,
        "        and not _has(conditions, FaultKind.DISK, voter)\n",
        "",
        "a voter whose disk has failed counts as a leader",
        TOO_MUCH,
    ): "two disks",
    Mutant(
        "verdict-ignores-covers",
        VERDICT,
        "return not conditions.covers or _is_majority(conditions, disks)",
        "return True",
        "one working disk is enough, although grants need a majority of them",
        TOO_MUCH,
    ): "one disk with covers",
    Mutant(
        "verdict-ignores-reports",
        FAULTS,
        "else self._reports.get(voter.incarnation)",
        "else None",
        "the leader judges only by what it sees itself",
        TOO_MUCH,
    ): "cut followers",
    Mutant(
        "verdict-always-needs-most-disks",
        VERDICT,
        "return not conditions.covers or _is_majority(",
        "return _is_majority(",
        "a follower's failed disk counts as a lost node in the default mode too",
        "the verdict never promises too little",
    ): "one disk",
    Mutant(
        "report-never-withdrawn",
        FAULTS,
        "            self._reports.pop(incarnation, None)\n",
        "            pass\n",
        "a repaired fault still counts",
        "no false alarm",
    ): "cut followers",
    Mutant(
        "approval-ignores-the-verdict",
        "ticketing/server/node/membership/stop_approval.py",
        "return halting_refusal(causes) if causes else None",
        "return None",
        "a running majority is enough to approve a stop",
        "an approved stop halts no grants",
    ): "skewed follower",
    Mutant(
        "outlier-keeps-leadership",
        "ticketing/server/node/membership/fitness_survey.py",
        "self._outlier_since_ns >= LASTING_NS",
        "self._outlier_since_ns < 0",
        "a leader with a closed gate gives way only to a whole majority of open ones",
        TOO_MUCH,
    ): "cut outlier",
    Mutant(
        "newer-entries-not-shared",
        "ticketing/server/raft/election.py",
        "            if self._may_block(sender):\n",
        "            if False:\n",
        "a voter that cannot win blocks the only one that could",
        TOO_MUCH,
    ): "cut among five",
    Mutant(
        "verdict-ignores-lag",
        VERDICT,
        "return not electable <= conditions.behind",
        "return bool(electable)",
        "a voter that needs a snapshot counts as electable",
        TOO_MUCH,
    ): "cut beside a snapshot",
}
MUTANTS = tuple(MIX_OF)
