"""Each hostile case stays within resource limits, is logged, leaks nothing and fails no other client.

The cases run once, on four clusters concurrently. The tests check the results.
"""

import asyncio
from pathlib import Path

import pytest

from tests.processes.hostile.bounds import (
    LEADER_CHANGES_MAX,
    LOG_BURST,
    log_lines_max,
)
from tests.processes.hostile.campaign import SHORT_S, CaseResult, rows_for, run_cases
from tests.processes.hostile.cases import ALL_FLAVOURS
from tests.processes.hostile.targets import started

pytestmark = [pytest.mark.process, pytest.mark.slow]

ROWS = [(flavour, name) for flavour in ALL_FLAVOURS for name in rows_for(flavour)]


class Campaign:
    """The results and the nodes' logs."""

    def __init__(self, measured: dict[tuple[str, str], CaseResult], logs: dict[str, str]) -> None:
        self.measured = measured
        self.logs = logs


@pytest.fixture(scope="module")
def campaign(tmp_path_factory: pytest.TempPathFactory) -> Campaign:
    async def one(flavour: str, folder: Path) -> tuple[list[CaseResult], str]:
        async with started(flavour, folder) as target:
            pids = [node.pid for node in target.cluster.nodes]
            found = await run_cases(target, SHORT_S)
            assert target.node.pid in pids, "the target was restarted"
            assert target.node.running, target.node.log_tail()
            return found, "\n".join(node.log.read_text() for node in target.cluster.nodes)

    async def all_of_them() -> list[tuple[list[CaseResult], str]]:
        folders = [tmp_path_factory.mktemp("hostile") for _ in ALL_FLAVOURS]
        return await asyncio.gather(*map(one, ALL_FLAVOURS, folders, strict=False))

    done = asyncio.run(all_of_them())
    return Campaign(
        {(found.flavour, found.case): found for many, _log in done for found in many},
        {flavour: log for flavour, (_many, log) in zip(ALL_FLAVOURS, done, strict=True)},
    )


@pytest.fixture
def found(campaign: Campaign, row: tuple[str, str]) -> CaseResult:
    return campaign.measured[row]


@pytest.mark.parametrize("row", ROWS, ids=": ".join)
def test_node_survives_within_its_resource_limits(found: CaseResult) -> None:
    assert not found.failed, found.failed
    grown = found.memory_peak_mib - found.memory_before_mib
    assert grown <= found.memory_bound_mib, f"{grown:.1f} MiB more, the bound is {found.memory_bound_mib}"
    assert found.descriptors_left == 0
    assert not found.liveness_error, found.liveness_error


@pytest.mark.parametrize("row", ROWS, ids=": ".join)
def test_other_clients_are_served(found: CaseResult) -> None:
    assert found.during.acquires > 0
    assert not found.during.errors or 0 < found.leader_changes <= LEADER_CHANGES_MAX, (
        found.leader_changes,
        found.during.errors,
    )


@pytest.mark.parametrize("row", ROWS, ids=": ".join)
def test_case_is_logged_without_flooding_the_log(found: CaseResult) -> None:
    for event in found.expected:
        held_back = found.logged_before[event] >= LOG_BURST
        assert found.logged[event] or held_back, (event, found.logged, found.logged_before)
    assert len(found.log_lines) <= log_lines_max(found.lasted_s), found.logged
    assert not found.logged["no JSON"], [line for line in found.log_lines if line["event"] == "no JSON"][:3]
    assert not found.logged["internal fault"], found.log_lines


@pytest.mark.parametrize("flavour", ALL_FLAVOURS)
def test_logs_contain_no_traceback_or_control_character(campaign: Campaign, flavour: str) -> None:
    log = campaign.logs[flavour]
    assert "Traceback" not in log
    assert all(char.isprintable() or char == "\n" for char in log)
