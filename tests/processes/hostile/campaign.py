"""Runs the cases against a test cluster and measures their cost."""

import asyncio
import contextlib
import time
import traceback
from collections import Counter
from typing import Any, NamedTuple

from tests.processes.hostile import admin_port, certificates, client_port, peer_port, tls_input
from tests.processes.hostile.bounds import BACK_TO_NORMAL_S, LIVENESS_S, LOG_BURST, LOGGED_S, memory_of
from tests.processes.hostile.cases import Case, Target
from tests.processes.hostile.probes import Bystander, Latencies, LogReader, Sampler, descriptors
from tests.support.cluster import wait_status
from tests.support.waiting import until, until_async

ALL = (
    *client_port.CASES,
    *tls_input.CASES,
    *peer_port.CASES,
    *certificates.CASES,
    *admin_port.CASES,
)
TOGETHER = "waiting cases together"
BASELINE_S = 0.4
SHORT_S = 1.0
"""The duration of a flood in the tests."""


class CaseResult(NamedTuple):
    """The result of one case on one cluster."""

    case: str
    flavour: str
    summary: str
    """The case's own summary."""
    failed: str
    """The traceback if the case's own assertions failed."""
    memory_before_mib: float
    memory_peak_mib: float
    memory_bound_mib: int
    iteration_cpu_ms: float
    """The most CPU time of one loop iteration. It may date from up to 20 s earlier."""
    without: Latencies
    during: Latencies
    lasted_s: float
    descriptors_left: int
    logged: Counter[str]
    log_lines: list[dict[str, Any]]
    leader_changes: int
    """Leader changes during the case."""
    logged_before: Counter[str]
    """Events logged by earlier cases."""
    expected: tuple[str, ...]
    """Events that the log must contain, unless earlier cases exhausted their rate limit."""
    liveness_error: str
    """The error if a new client fails afterwards."""


def cases_for(flavour: str) -> list[Case]:
    return [case for case in ALL if flavour in case.flavours]


def rows_for(flavour: str) -> list[str]:
    """Return the result names for a cluster type. Cases that mostly wait share one result."""
    cases = cases_for(flavour)
    waiting = [TOGETHER] if any(case.waits for case in cases) else []
    return [*waiting, *(case.name for case in cases if not case.waits)]


async def run_cases(target: Target, seconds: float) -> list[CaseResult]:
    """Run the cases that mostly wait concurrently, then the others one by one."""
    bystander, log = Bystander(target.cluster), LogReader(target.node.log)
    found: list[CaseResult] = []
    try:
        await bystander.started()
        cases = cases_for(target.flavour)
        waiting = [case for case in cases if case.waits]
        if waiting:
            found.append(await _measure(target, bystander, log, TOGETHER, waiting, seconds))
        found += [
            await _measure(target, bystander, log, case.name, [case], seconds)
            for case in cases
            if not case.waits
        ]
    finally:
        bystander.end()
        await asyncio.sleep(0.1)  # Let asyncio finish closing transports.
    return found


async def _measure(
    target: Target, bystander: Bystander, full_log: LogReader, name: str, cases: list[Case], seconds: float
) -> CaseResult:
    pid = target.node.pid
    await until(lambda: descriptors(pid) < 200, "earlier connections have closed")
    before = descriptors(pid)
    log, logged_before = LogReader(target.node.log), full_log.events()
    logs = [LogReader(node.log) for node in target.cluster.nodes]
    quiet = await bystander.rest(BASELINE_S)
    async with Sampler(pid) as memory:
        start = time.monotonic()
        summary = await asyncio.gather(*(_attempt(case, target, seconds) for case in cases))
        end = time.monotonic()
    process = (await wait_status(target.node))["process"]
    await bystander.caught_up(end)
    left = await _descriptors_left(pid, before)
    expected = tuple(
        case.expected_event(target.flavour) for case in cases if case.expected_event(target.flavour)
    )
    # Read the log before the liveness check adds lines.
    lines = await _wait_for_log(log, {event for event in expected if logged_before[event] < LOG_BURST})
    liveness_error = await _check_liveness(target)
    return CaseResult(
        name,
        target.flavour,
        "; ".join(
            f"{case.name}: {text}" if len(cases) > 1 else text
            for case, (text, _) in zip(cases, summary, strict=True)
        ),
        "\n".join(failed for _, failed in summary if failed),
        memory.before_mib,
        memory.peak_mib,
        memory_of(name).mib,
        process["longest_turn_cpu_ms"],
        bystander.between(*quiet),
        bystander.between(start, end),
        end - start,
        left,
        Counter(line["event"] for line in lines),
        lines,
        sum(reader.events()["leading"] for reader in logs),
        logged_before,
        expected,
        liveness_error,
    )


async def _attempt(case: Case, target: Target, seconds: float) -> tuple[str, str]:
    try:
        return await case.attack(target, seconds), ""
    except Exception:  # Fail this case's test later, and run the remaining cases.
        return "", f"{case.name}:\n{traceback.format_exc()}"


async def _wait_for_log(log: LogReader, awaited: set[str]) -> list[dict[str, Any]]:
    """Wait for the log thread to write the expected events, and return the lines."""
    with contextlib.suppress(AssertionError):  # The test reports what is missing.
        await until(lambda: awaited <= set(log.events()), "the events are logged", LOGGED_S)
    return log.lines()


async def _descriptors_left(pid: int, before: int) -> int:
    """Wait for descriptors to close, and return how many leaked."""
    try:
        await until(lambda: descriptors(pid) <= before, "descriptors are closed", BACK_TO_NORMAL_S)
    except AssertionError:
        return descriptors(pid) - before
    return 0


async def _check_liveness(target: Target) -> str:
    try:
        async with asyncio.timeout(LIVENESS_S):
            (await target.session()).close()
            await target.node.admin_request("GET", "/v1/status")
            if len(target.cluster.nodes) > 1:
                await until_async(lambda: peer_port.answers(target), "the peer port answers")
    except (AssertionError, OSError) as error:
        return f"{error!r}"
    return ""
