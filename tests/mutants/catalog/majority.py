"""Mutants of recovery by a majority, in the order of its rules. `HAZARD_OF` says which runs can expose each."""

from tests.mutants.mutant import Mutant

ISSUER = "ticketing/node/leader/covers.py"
PLAN = "ticketing/node/bootstrap/majority.py"
DRIVER = "ticketing/node/bootstrap/driver.py"

HAZARD_OF = {
    Mutant(
        "emptied-directory-keeps-its-id",
        "ticketing/features.py",
        "directory or incarnation >> _DIRECTORY_SHIFT or 1",
        "1",
        "an emptied directory passes for its predecessor",
        "an emptied directory is a new one",
    ): "lost_disk",
    Mutant(
        "lease-on-one-disk",
        ISSUER,
        "ack.lease_s for ack in acks)[-majority]",
        "ack.lease_s for ack in acks)[-1]",
        "a longer lease needs only one disk",
        "a majority covers every lease",
    ): "longer_lease",
    Mutant(
        "mark-on-one-disk",
        ISSUER,
        "ack.mark for ack in acks)[-majority]",
        "ack.mark for ack in acks)[-1]",
        "a higher mark needs only one disk",
        "a majority covers every fencing token",
    ): "raised_tokens",
    Mutant(
        "limits-never-fall",
        ISSUER,
        "min(self._lease_s, cover.lease_s)",
        "self._lease_s",
        "a reopened cover does not limit the leases",
        "a majority covers every lease",
    ): "roster_change",
    Mutant(
        "cover-forgets-quarantine",
        ISSUER,
        "-(-self._journal.crash_wait_ns(now_ns) // SECOND)",
        "self._journal._longest_s",
        "a cover leaves out the leases of the previous domain",
        "quarantine outlasts old leases",
    ): "during_quarantine",
    Mutant(
        "change-while-open",
        ISSUER,
        "allowed = self._closed or",
        "allowed = True or",
        "the voters change while the old roster can recover",
        "only the voters can recover",
    ): "roster_change",
    Mutant(
        "closed-on-one-disk",
        ISSUER,
        "sum(ack.synced for ack in acks) >= majority",
        "any(ack.synced for ack in acks)",
        "a node without covers joins once one disk has the closed cover",
        "only the voters can recover",
    ): "opt_out",
    Mutant(
        "silence-ignores-leases",
        PLAN,
        "max(SILENCE_MIN_NS, with_rate_margin(lease_s * SECOND))",
        "SILENCE_MIN_NS",
        "a majority recovers before long leases have expired",
        "quarantine outlasts old leases",
    ): "longer_lease",
    Mutant(
        "offer-never-lapses",
        "ticketing/node/bootstrap/acceptor.py",
        "message.since_ns != self._process.silent_since_ns",
        "False",
        "a node records although it has followed a leader since its offer",
        "quarantine outlasts old leases",
    ): "late_proposal",
    Mutant(
        "absent-nodes-lose-their-directories",
        "ticketing/node/bootstrap/proposer.py",
        "random_bytes(8)), directory)",
        "random_bytes(8)), 0)",
        "the new domain has another roster than the covers that its members keep",
        "only the voters can recover",
    ): "interrupted_recovery",
    Mutant(
        "recovery-voids-covers",
        DRIVER,
        "if not (output.recovery and self._keeps_roster(output.store)):",
        "if True:",
        "a crash during a recovery needs an operator",
        "a majority recovers in time",
    ): "interrupted_recovery",
    Mutant(
        "majority-trusts-the-clock",
        "ticketing/node/bootstrap/proposer.py",
        "process.wall_ms, plan.mark, floor",
        "process.wall_ms, 0, floor",
        "the first fencing token ignores the marks",
        "assertion in bootstrap",
    ): "clocks_set_back",
    Mutant(
        "later-domain-ignored",
        DRIVER,
        "0 < self.first_token() < first_token",
        "False",
        "a survivor stays in its ended domain",
        "absent nodes rejoin",
    ): "longer_lease",
    Mutant(
        "form-keeps-covers",
        DRIVER,
        "if not (output.recovery and self._keeps_roster(output.store)):",
        "if False:",
        "the old roster can recover beside an operator's domain",
        "only the voters can recover",
    ): "form",
}
MUTANTS = tuple(HAZARD_OF)
