"""Asks chrony whether this host's wall clock can be trusted; see docs/operations/troubleshooting.md#clocks.

The check fails closed: a missing or unreadable report counts as unsynchronised. chrony keeps calling itself
synchronised after it loses its sources, so the check also limits its error bound, which grows in that case.
"""

from __future__ import annotations

import asyncio
import os
import subprocess
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from ticketing.node.clock.gate import SOURCE_PENDING

POLL_S = 4.0
TIMEOUT_S = 2.0
STRATUM_MAX = 15
LOCAL_REFERENCE = "7F7F0101"
"""The reference ID under chrony's `local` directive, which declares the host's own clock correct."""

_SYNCHRONISED = ("Normal", "Insert second", "Delete second")
_IN_USE = ("*", "+")
"""States in `chronyc sources`: the selected source, and those combined with it."""
_AUTHENTICATION = {"NTS": "NTS", "SK": "key"}


class ClockCheck(NamedTuple):
    """Whether the clock passes the check, and a one-line explanation."""

    synchronised: bool
    detail: str


NO_RESPONSE_YET = ClockCheck(False, SOURCE_PENDING)


class _CheckError(Exception):
    """chrony cannot be queried, or its report fails the check."""


def check(command: str, error_max_s: float, *, require_authenticated: bool = False) -> ClockCheck:
    """Run `chronyc` and evaluate its reports. Blocks for at most three timeouts."""
    try:
        accuracy = _accuracy(_report(command, "tracking"), error_max_s)
    except _CheckError as error:
        return ClockCheck(False, f"chrony: {error}")
    authenticated, detail = _authentication(command)
    if require_authenticated and not authenticated:
        return ClockCheck(False, f"chrony: {accuracy}, {detail}, but clock.require_authenticated is set")
    return ClockCheck(True, f"chrony: {accuracy}, {detail}")


def _accuracy(tracking: list[list[str]], error_max_s: float) -> str:
    try:
        ((reference, _, stratum, _, offset, _, _, _, _, _, delay, dispersion, _, leap),) = tracking
        synchronised = leap in _SYNCHRONISED and 0 < int(stratum) <= STRATUM_MAX
        error_s = abs(float(offset)) + abs(float(dispersion)) + abs(float(delay)) / 2
    except ValueError:
        raise _CheckError("cannot parse the tracking report") from None
    if reference == LOCAL_REFERENCE:
        raise _CheckError("not synchronised: it uses only the local clock")
    if not synchronised:
        raise _CheckError("not synchronised")
    detail = f"stratum {stratum}, within {error_s * 1000:.1f} ms"
    if not error_s <= error_max_s:  # Also rejects NaN.
        raise _CheckError(f"{detail}, which is more than {error_max_s * 1000:.0f} ms")
    return detail


def _authentication(command: str) -> tuple[bool, str]:
    """Return whether every source in use is authenticated. One combined source is enough to steer the clock."""
    try:
        modes = {address: _AUTHENTICATION.get(mode, "") for address, mode, *_ in _report(command, "authdata")}
        sources = [address for _, state, address, *_ in _report(command, "sources") if state in _IN_USE]
    except _CheckError as error:
        return False, f"authentication unknown ({error})"
    except ValueError:
        return False, "authentication unknown (cannot parse the report)"
    used = {modes.get(address, "") for address in sources}
    if not used or "" in used:
        return False, "not authenticated"
    return True, f"authenticated ({', '.join(sorted(used))})"


def _report(command: str, name: str) -> list[list[str]]:
    try:
        result = subprocess.run(  # noqa: S603 - the operator configured this command
            [command, "-c", name],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=TIMEOUT_S,
            check=False,
            env={**os.environ, "LC_ALL": "C"},
        )
    except subprocess.TimeoutExpired:
        raise _CheckError(f"{command} did not respond within {TIMEOUT_S:g} s") from None
    except OSError as error:
        raise _CheckError(f"cannot run {command}: {error.strerror or error}") from None
    lines = result.stdout.decode("ascii", "replace").strip().splitlines()
    if result.returncode != 0:
        reason = lines[0][:80] if lines else f"exit status {result.returncode}"
        raise _CheckError(f"`{command} {name}` failed: {reason}")
    return [line.split(",") for line in lines]


async def poll(run_check: Callable[[], ClockCheck], report: Callable[[ClockCheck], None]) -> None:
    """Report a verdict every few seconds until cancelled. The check runs in its own thread."""
    loop = asyncio.get_running_loop()
    thread = ThreadPoolExecutor(1, "chrony")
    try:
        while True:
            report(await loop.run_in_executor(thread, run_check))
            await asyncio.sleep(POLL_S)
    finally:
        thread.shutdown(wait=False, cancel_futures=True)
