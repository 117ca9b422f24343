"""Mutants of the clock gate."""

from tests.sim.mutants.mutant import Mutant

MUTANTS = (
    Mutant(
        "error-not-added",
        "ticketing/server/node/clock/gate.py",
        "return abs(difference_ns) + error_ns <= self.delta_ns // 2 and",
        "return abs(difference_ns) - error_ns <= self.delta_ns and",
        "the gate ignores the measurement error",
        "no grant while the clocks are unproven",
        strict=True,
    ),
    Mutant(
        "open-gate-outlives-a-step",
        "ticketing/server/node/clock/gate.py",
        "            and known.low_ns <= wall_ns - now_ns <= known.high_ns\n",
        "",
        "the cached gate stays open after a wall-clock step",
        "no grant while the clocks are unproven",
        strict=True,
    ),
    Mutant(
        "old-sample-counts",
        "ticketing/server/node/clock/samples.py",
        "SAMPLE_VALID_NS = 3 * SECOND",
        "SAMPLE_VALID_NS = 300 * SECOND",
        "an expired clock sample still counts",
        "no grant while the clocks are unproven",
        strict=True,
    ),
    Mutant(
        "minority-opens-the-gate",
        "ticketing/server/node/clock/gate.py",
        "missing = majority(len(voters))",
        "missing = majority(len(voters)) - 1",
        "one clock fewer than a majority opens the gate",
        "no grant while the clocks are unproven",
        strict=True,
    ),
    Mutant(
        "rates-not-compared",
        "ticketing/server/node/clock/gate.py",
        " and clock.rate_outside(now_ns) is not True\n",
        "\n",
        "the gate stays open although clock rates provably differ",
        "no grant while the clocks are unproven",
        strict=True,
    ),
    Mutant(
        "own-rate-never-wrong",
        "ticketing/server/node/clock/gate.py",
        "return self._rate_against(now_ns, me, voters) or self._rate_against(now_ns, me, outgoing)",
        "return False",
        "a leader expires leases although its clock rate is provably wrong",
        "no expiry by a wrong clock",
        strict=True,
    ),
)
