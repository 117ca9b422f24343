"""The words for pools and pauses, which the commands and the dashboard share."""

from collections.abc import Iterable

from ticketing.common.advice import cmd
from ticketing.common.advice.phrase import Command
from ticketing.operate.api_client.keys import display_key
from ticketing.operate.console.cells import text, utc
from ticketing.operate.console.words import counted
from ticketing.protocol.fields import marker_of
from ticketing.protocol.reports.controls import DisabledSlot, PoolInfo
from ticketing.protocol.reports.models import ControlSummary, PauseInfo


def subject(key: str, *, prefix: bool) -> str:
    """Name what a pause covers."""
    return f"the {'prefix' if prefix else 'key'} {display_key(key)}"


def describe_pause(pause: PauseInfo, what: str = "") -> str:
    """Say what is paused, until when, by whom and why. `what` replaces the name of the key or prefix."""
    what = what or subject(pause.key, prefix=pause.prefix)
    until = f" until {utc(pause.until_ms)} UTC" if pause.until_ms else ""
    return f"{what} is paused{until} by {text(pause.who)}: {text(pause.reason)}"


def pauses_of(key: str, pauses: Iterable[PauseInfo]) -> list[PauseInfo]:
    """Return the pauses that cover a key, from the narrowest to the widest. A job's pause covers its marker."""
    found = (
        each for each in pauses if each.overlaps(key) or (not each.prefix and marker_of(each.key) == key)
    )
    return sorted(found, key=lambda each: (each.prefix, -len(each.key)))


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


def describe_disabled(slot: DisabledSlot, pool: str = "") -> str:
    """Say who has disabled a slot and why, and whether an earlier grant still has it."""
    held = ", and may still be held" if slot.holder_unknown else ", and is still held" * slot.held
    of_pool = pool and f" of {display_key(pool)}"
    return f"slot {slot.slot}{of_pool} was disabled by {text(slot.who)}{held}: {text(slot.reason)}"


def describe_summary(summary: ControlSummary) -> str:
    """Count the controls."""
    pools, slots = counted(summary.pools, "pool"), counted(summary.disabled_slots, "disabled slot")
    return f"{pools}, {slots} and {counted(summary.pauses, 'pause')}"
