"""Run a command under a lock, from the grant to the release."""

from __future__ import annotations

import asyncio
import math
import os
import signal
import time

from ticketing.cli.errors import CommandFailed, ExitCode, say, warn
from ticketing.cli.locking.child import Child
from ticketing.cli.locking.lease_watch import CHECK_S, KILL_RETRY_S, Action, Job, LeaseWatch
from ticketing.cli.locking.signal_relay import STOP_SIGNALS, SignalRelay
from ticketing.cli.output import printable
from ticketing.cli.process_control import in_terminal_foreground
from ticketing.client import AccessDenied, AuthError, Ticket
from ticketing.protocol.fields import LEASE_MAX

_KILLS_MAX = 50
"""SIGKILL is repeated because a forking process can escape one scan of the process tree."""


class Supervisor:
    """Runs one job, forwards signals to it, and stops it before its lease expires."""

    def __init__(self, job: Job) -> None:
        self._job = job
        self._name = f"`{printable(job.command[0])}`"
        self._watch = LeaseWatch(job)
        self._terminal = in_terminal_foreground()
        self._child: Child | None = None
        self._stop_requested = False
        self._release_interrupted = False
        self._extension: asyncio.Task[bool] | None = None
        self._extension_error: Exception | None = None
        # On a terminal, job control stops and continues the whole process group by itself.
        job_control = () if self._terminal else (signal.SIGCONT, signal.SIGTSTP)
        self.signals = (*STOP_SIGNALS, signal.SIGUSR1, signal.SIGUSR2, signal.SIGWINCH, *job_control)

    async def run(self, ticket: Ticket, relay: SignalRelay) -> int:
        """Run the job, and return the exit code. The lock is released unless a minimum hold outlasts this call."""
        started_s, kept = time.monotonic(), False
        try:
            # Nothing is awaited before the start, so a stop signal is either seen by the caller or forwarded.
            relay.on_signal = self._forward
            self._child = self._start(ticket, relay)
            code = await self._wait(self._child, ticket, started_s + self._job.max_time_s)
            self._child = None  # The system may now reuse its process id.
            kept = not self._watch.expired and await self._hold(ticket, started_s + self._job.hold_s)
        finally:
            relay.on_signal = self._interrupt_release
            if self._extension is not None:
                self._extension.cancel()
                await asyncio.wait([self._extension])
            lost = not kept and await _release(ticket) is False
        if lost and not self._watch.expired:
            warn(f"the lock was lost before it was released; {self._name} exited with code {code}")
        return ExitCode.LEASE_RAN_OUT if lost or self._watch.expired else code

    def _forward(self, number: int, from_terminal: bool) -> None:
        self._stop_requested |= number in STOP_SIGNALS
        # A child in our process group has already received the terminal's signals.
        if self._child is not None and not (self._terminal and (from_terminal or number == signal.SIGWINCH)):
            self._child.send(number)

    def _interrupt_release(self, number: int, _from_terminal: bool) -> None:
        if number in STOP_SIGNALS:
            if self._release_interrupted:
                os._exit(128 + number)
            self._release_interrupted = True
            say("Releasing the lock. Interrupt again to exit without waiting.")

    def _start(self, ticket: Ticket, relay: SignalRelay) -> Child:
        job, remaining_s = self._job, max(ticket.conservative_remaining(), 0)
        if ticket.lost or remaining_s < job.grace_s + job.budget_s:
            raise CommandFailed(
                f"did not start {self._name}: {remaining_s:.1f} s of the lease remain,"
                f" and --grace and --budget need {job.grace_s + job.budget_s:g} s",
                ExitCode.INSUFFICIENT_LEASE,
                hint="use a longer --lease",
            )
        # These override inherited values, so that a nested job sees its own lock.
        environment = os.environ | {
            "TICKETING_KEY": ticket.key,
            "TICKETING_KEYS": " ".join(ticket.keys),
            "TICKETING_SLOT": "" if ticket.slot is None else str(ticket.slot),
            "TICKETING_FENCING_TOKEN": str(ticket.token),
            "TICKETING_DOMAIN": ticket.domain or "",
            "TICKETING_LEASE_SECONDS": str(math.floor(remaining_s)),
        }
        if not job.pass_token:
            environment.pop("TICKETING_TOKEN", None)
        try:
            return Child(job, environment, own_group=not self._terminal, mask=relay.original_mask)
        except OSError as error:
            code, hint = ExitCode.NOT_FOUND, "check PATH, or give the full path"
            if not isinstance(error, FileNotFoundError):
                code, hint = ExitCode.NOT_EXECUTABLE, "make the file executable, or name its interpreter"
            elif " " in job.command[0]:
                hint = "the command runs without a shell; write -- sh -c '...'"
            raise CommandFailed(
                f"cannot run {self._name}: {(error.strerror or str(error)).lower()}", code, hint=hint
            ) from None

    async def _wait(self, child: Child, ticket: Ticket, deadline_s: float) -> int:
        """Wait for the command. If it was stopped, wait for the processes that it started too."""
        watch, kills, timed_out = self._watch, 0, False
        while True:
            if child.exited.done():
                if self._stop_requested and not watch.terminating:
                    child.send_to_all(signal.SIGTERM)
                    watch.start_grace(time.monotonic())
                if not watch.terminating or kills >= _KILLS_MAX or not child.any_running():
                    return ExitCode.TIMED_OUT if timed_out else child.exited.result()
            elif time.monotonic() >= deadline_s and not watch.terminating:
                timed_out = True
                child.send_to_all(signal.SIGTERM)
                watch.start_grace(time.monotonic())
                warn(f"reached --max-time ({self._job.max_time_s:g} s): sent SIGTERM to {self._name}")
            action, sleep_s = watch.step(
                time.monotonic(), ticket.conservative_remaining(), lost=bool(ticket.lost)
            )
            self._perform(action, child, ticket)
            kills += action is Action.KILL
            if child.exited.done():
                await asyncio.sleep(min(sleep_s, KILL_RETRY_S))
            else:
                await asyncio.wait([child.exited], timeout=sleep_s)

    async def _hold(self, ticket: Ticket, until_s: float) -> bool:
        """Keep the lock until `until_s`. Return True if a final lease does that, so that it must not be released.

        An extension can neither shorten a lease nor exceed `LEASE_MAX`. Outside that range, this process waits.
        """
        lease_s = self._job.lease_s
        while (left_s := until_s - time.monotonic()) > 0 and not self._stop_requested and not ticket.lost:
            if lease_s <= math.ceil(left_s) <= LEASE_MAX:
                if await self._extend(ticket, math.ceil(left_s)):
                    return True
            elif ticket.conservative_remaining() < lease_s * 2 / 3:
                await self._extend(ticket)
            await asyncio.sleep(min(left_s, CHECK_S))
        return False

    def _perform(self, action: Action, child: Child, ticket: Ticket) -> None:
        if action is Action.EXTEND and (self._extension is None or self._extension.done()):
            self._extension = asyncio.create_task(self._extend(ticket))
        elif action is Action.KILL:
            child.send_to_all(signal.SIGKILL)
        elif action is Action.TERM:
            child.send_to_all(signal.SIGTERM)
            self._warn_of_expiry(ticket, f"sent SIGTERM to {self._name}")
        elif action is Action.WARN:
            self._warn_of_expiry(
                ticket, f"{self._name} is still running, and another client may hold the key"
            )

    async def _extend(self, ticket: Ticket, lease_s: int | None = None) -> bool:
        if isinstance(self._extension_error, AccessDenied):
            return False
        try:
            extended = await ticket.extend(lease_s)
        except Exception as error:
            if str(error) != str(self._extension_error):
                warn(str(error))
            self._extension_error = error
            return False
        self._extension_error = None
        return extended

    def _warn_of_expiry(self, ticket: Ticket, consequence: str) -> None:
        remaining_s = ticket.conservative_remaining()
        cause = f"the lease expires in {remaining_s:.1f} s" if remaining_s > 0 else "the lease has expired"
        advice = "Use `acquire --extend` or `ticketing run` for longer jobs."
        if self._job.extend:
            cause = "the lock is lost" if ticket.lost else f"{cause} and could not be extended"
            advice = "Check the cluster with `ticketing status`."
            if isinstance(self._extension_error, AccessDenied | AuthError):
                advice = "Check the client token with `ticketing token list`."
        warn(f"{cause}: {consequence}. {advice}")


async def _release(ticket: Ticket) -> bool | None:
    """Return whether the lock was still held, or None if the release failed: that must not hide the job's result."""
    try:
        return await ticket.release()
    except Exception as error:
        warn(str(error))
        return None
