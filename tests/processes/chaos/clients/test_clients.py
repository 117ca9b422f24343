"""A short run of client-side faults, and the checks that judge it."""

import pytest

from tests.processes.chaos.clients.checks import Fault, Story
from tests.processes.chaos.clients.run import run
from tests.processes.chaos.needs import need_chaos
from tests.processes.workload.record import Line
from tests.sim.world import S


@pytest.mark.process
@pytest.mark.slow
def test_clients_survive_faults_on_their_own_side(tmp_path):
    need_chaos()
    violations, counts = run(tmp_path, seed=1, seconds=12)
    assert violations == []
    assert all(counts[name] for name in ("drop", "freeze", "stall", "cancelled", "completed")), counts


@pytest.mark.parametrize(
    ("ended_s", "kind", "seen_s", "fault", "problem"),
    [
        (101, "", 101, None, ""),
        (106, "timeout", 0, None, "outlived its wait"),
        (106, "timeout", 0, ("stall", 90, 110), "outlived its wait"),
        (106, "timeout", 0, ("freeze", 101, 105), ""),
        (106, "indeterminate", 0, ("drop", 98, 98), ""),
        (101, "indeterminate", 0, ("drop", 90, 90), "failed as indeterminate"),
        (101, "not_connected", 0, ("freeze", 80, 100), "failed as not_connected"),
        (104, "busy", 0, ("freeze", 101, 104), "failed as busy"),
        (101, "lease_lost", 0, ("drop", 100, 100), "failed as lease_lost"),
        (101, "cancelled", 110, None, "held after its block"),
        (101, "cancelled", 110, ("freeze", 101, 109), ""),
    ],
)
def test_only_a_matching_fault_excuses_a_call(ended_s, kind, seen_s, fault, problem):
    story = Story()
    story.seen_ns[1] = seen_s * S
    story.faults = [Fault(fault[0], fault[1] * S, fault[2] * S)] if fault else []
    lines = [Line("asked", 100 * S, 1, wait=2)]
    lines += [Line(what, ended_s * S, 1, kind=kind) for what in ("refused", "left")]
    assert [problem in text for text in story.violations(lines)] == ([True] if problem else [])
