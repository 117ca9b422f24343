"""The words for pools and pauses, which the commands and the dashboard share."""

from ticketing.common.advice import cmd
from ticketing.common.advice.phrase import Command
from ticketing.operate.api_client.keys import display_key
from ticketing.operate.console.cells import text, utc
from ticketing.operate.console.words import counted
from ticketing.protocol.reports.controls import PoolInfo
from ticketing.protocol.reports.models import ControlSummary, PauseInfo


def subject(key: str, *, prefix: bool) -> str:
    """Name what a pause covers."""
    return f"the {'prefix' if prefix else 'key'} {display_key(key)}"


def describe_pause(pause: PauseInfo) -> str:
    """Say what is paused, until when, by whom and why."""
    until = f" until {utc(pause.until_ms)} UTC" if pause.until_ms else ""
    return f"{subject(pause.key, prefix=pause.prefix)} is paused{until} by {text(pause.who)}: {text(pause.reason)}"


def resume_command(pause: PauseInfo) -> Command:
    """Return the command that ends a pause."""
    if pause.prefix:
        return cmd.LOCKS_RESUME(prefix=pause.key)
    return cmd.LOCKS_RESUME(key=pause.key) if pause.key.startswith("-") else cmd.LOCKS_RESUME(pause.key)


def describe_use(pool: PoolInfo) -> str:
    """Say how many of a pool's permits are in service, in use and awaited."""
    return (
        f"{pool.in_service:,} of {counted(pool.limit, 'permit')} in service, {pool.in_use:,} in use,"
        f" {counted(pool.waiting, 'call')} waiting"
    )


def describe_summary(summary: ControlSummary) -> str:
    """Count the controls."""
    pools, slots = counted(summary.pools, "pool"), counted(summary.disabled_slots, "disabled slot")
    return f"{pools}, {slots} and {counted(summary.pauses, 'pause')}"
