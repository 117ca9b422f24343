"""Asks chrony whether this host's wall clock can be trusted; see docs/operations/check-chrony.md.

The check fails closed: a missing or unreadable report counts as unsynchronised. chrony keeps calling itself
synchronised after it loses its sources, so the check also limits its error bound, which grows in that case.

Invariant: the clock counts as authenticated only if every source that steers it is. While chrony has no source, those
of its last update decide, so losing a source changes neither a pass nor a failure.
"""

import asyncio
import math
import os
import subprocess
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from ticketing.server.node.clock.gate import SOURCE_PENDING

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
    lost: bool = False
    """chrony has no source that corrects the clock, or does not respond."""
    error_ratio: float | None = None
    """chrony's error bound as a share of the limit, while it is synchronised."""


NO_RESPONSE_YET = ClockCheck(False, SOURCE_PENDING)


class _CheckError(Exception):
    """chrony cannot be queried, or its report fails the check."""


class _Tracking(NamedTuple):
    """chrony's last update of the clock, and its error bound now."""

    address: str
    updated: str
    stratum: str
    error_s: float


class _Source(NamedTuple):
    address: str
    in_use: bool
    reachable: bool


class Checker:
    """Checks one chronyd repeatedly. It remembers the sources in use, because chrony does not mark lost ones."""

    def __init__(self, command: str, error_max_s: float, *, require_authenticated: bool = False) -> None:
        self._command, self._error_max_s = command, error_max_s
        self._require_authenticated = require_authenticated
        self._updated = ""
        self._used: dict[str, str] = {}
        """The authentication of each source that was in use since the update at `_updated`, by address."""

    def check(self) -> ClockCheck:
        """Run `chronyc` and evaluate its reports. Blocks for at most three timeouts."""
        try:
            tracking = _tracking(_report(self._command, "tracking"))
        except _CheckError as error:
            return ClockCheck(False, f"chrony: {error}", lost=True)
        lost = authenticated = False
        try:
            sources = list(map(_source, _report(self._command, "sources")))
            lost = not any(source.in_use and source.reachable for source in sources)
            modes = self._steering_modes(tracking, sources)
            authenticated = "" not in modes
            words = f"authenticated ({', '.join(sorted(modes))})" if authenticated else "not authenticated"
        except _CheckError as error:
            words = f"authentication unknown ({error})"
        except ValueError:
            words = "authentication unknown (cannot parse the report)"
        ratio, passes = tracking.error_s / self._error_max_s, False
        if ratio > 1:
            words = f"which is more than {self._error_max_s * 1000:.0f} ms"
        elif self._require_authenticated and not authenticated:
            words += ", but clock.require_authenticated is set"
        else:
            passes = True
        state = "source lost" if lost else f"stratum {tracking.stratum}"
        detail = f"chrony: {state}, within {tracking.error_s * 1000:.1f} ms, {words}"
        return ClockCheck(passes, detail, lost, round(ratio, 4))

    def _steering_modes(self, tracking: _Tracking, sources: list[_Source]) -> set[str]:
        """Return how the sources that set the clock are authenticated. "" stands for one that is not."""
        report = _report(self._command, "authdata")
        modes = {address: _AUTHENTICATION.get(mode, "") for address, mode, *_ in report}
        same_update = tracking.updated == self._updated
        if in_use := {source.address: modes.get(source.address, "") for source in sources if source.in_use}:
            self._used, self._updated = self._used | in_use if same_update else in_use, tracking.updated
            return set(in_use.values())
        # chrony may have replaced the lost source's address with another one of the same name.
        selected = (modes | self._used).get(tracking.address, "")
        # If this process did not see the last update, any source may have been combined in it.
        if selected and not same_update and not all(modes.get(source.address) for source in sources):
            raise _CheckError("an unauthenticated source may have set the clock unobserved")
        return {selected, *self._used.values()}


def _source(row: list[str]) -> _Source:
    kind, state, address, _, _, reach, *_ = row
    if kind not in ("^", "=", "#"):  # A wrapper may answer every question with the tracking report.
        raise ValueError(kind)
    return _Source(address, state in _IN_USE, reach != "0")


def _tracking(report: list[list[str]]) -> _Tracking:
    try:
        ((reference, address, stratum, updated, offset, _, _, _, _, _, delay, dispersion, _, leap),) = report
        synchronised = leap in _SYNCHRONISED and 0 < int(stratum) <= STRATUM_MAX
        error_s = abs(float(offset)) + abs(float(dispersion)) + abs(float(delay)) / 2
    except ValueError:
        raise _CheckError("cannot parse the tracking report") from None
    if reference == LOCAL_REFERENCE:
        raise _CheckError("not synchronised: it uses only the local clock")
    if not synchronised or not math.isfinite(error_s):
        raise _CheckError("not synchronised")
    return _Tracking(address, updated, stratum, error_s)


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
