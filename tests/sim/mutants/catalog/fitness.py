"""Mutants of the decision whether a leader hands over. The runs of `tests.sim.fitness` expose them."""

from tests.sim.mutants.mutant import Mutant

FITNESS = "ticketing/server/node/membership/fitness.py"

MUTANTS = (
    Mutant(
        "handover-to-an-equal-certificate",
        FITNESS,
        "other.certificate_left_ms + CLEARLY_LONGER_MS",
        "other.certificate_left_ms",
        "certificates that expire together move the leadership",
        "a successor is strictly fitter",
    ),
    Mutant(
        "handover-to-an-expired-node",
        FITNESS,
        " and not own.outlasts(other)",
        "",
        "a leader with a failed disk hands over to a node that no new client can reach",
        "a successor is strictly fitter",
    ),
    Mutant(
        "handover-only-after-expiry",
        FITNESS,
        "self.certificate_left_ms < EXPIRING_MS",
        "self.certificate_left_ms == 0",
        "a leader waits until new clients fail",
        "an unfit leader hands over",
    ),
)
