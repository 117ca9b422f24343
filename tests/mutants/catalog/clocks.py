"""Mutants of the clock gate."""

from tests.mutants.mutant import Mutant

MUTANTS = (
    Mutant(
        "error-not-added",
        "ticketing/node/clock/gate.py",
        "return abs(difference_ns) + error_ns <= self.delta_ns // 2 and",
        "return abs(difference_ns) - error_ns <= self.delta_ns and",
        "a wall clock that may be anywhere within delta counts as near",
        "no grant while the clocks are unproven",
    ),
    Mutant(
        "open-gate-outlives-a-step",
        "ticketing/node/clock/gate.py",
        "            and known.low_ns <= wall_ns - now_ns <= known.high_ns\n",
        "",
        "an open gate is kept although the wall clock has moved",
        "no grant while the clocks are unproven",
    ),
    Mutant(
        "old-sample-counts",
        "ticketing/node/clock/samples.py",
        "SAMPLE_VALID_NS = 3 * SECOND",
        "SAMPLE_VALID_NS = 300 * SECOND",
        "a wall clock that was measured long ago still counts",
        "no grant while the clocks are unproven",
    ),
    Mutant(
        "minority-opens-the-gate",
        "ticketing/node/clock/gate.py",
        "missing = len(voters) // 2 + 1",
        "missing = len(voters) // 2",
        "one clock fewer than a majority opens the gate",
        "no grant while the clocks are unproven",
    ),
    Mutant(
        "rates-not-compared",
        "ticketing/node/clock/gate.py",
        " and clock.rate_outside(now_ns) is not True\n",
        "\n",
        "the gate stays open although elapsed clocks are proved to run at other rates",
        "no grant while the clocks are unproven",
    ),
    Mutant(
        "own-rate-never-wrong",
        "ticketing/node/clock/gate.py",
        "return self._rate_against(now_ns, me, voters) or self._rate_against(now_ns, me, outgoing)",
        "return False",
        "a leader whose elapsed clock is proved wrong lets leases end by it",
        "no expiry by a wrong clock",
    ),
)
