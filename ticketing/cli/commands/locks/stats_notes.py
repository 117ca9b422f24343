"""What `ticketing locks stats` says after its figures, in every output format."""

from collections.abc import Iterator

from ticketing.cli.commands.locks.stats_report import Report
from ticketing.common.advice import cmd
from ticketing.operate.api_client.keys import display_key
from ticketing.operate.api_client.usage.figures import Figures
from ticketing.operate.api_client.usage.reading import Reading
from ticketing.operate.console.cells import text, utc
from ticketing.operate.console.numbers import duration
from ticketing.operate.console.result import Note, warning
from ticketing.operate.console.words import counted
from ticketing.protocol.reports.past_controls import PoolState

GAPS_SHOWN = 3


def caveats(report: Report, reading: Reading, key: str) -> Iterator[Note]:
    """Say what the figures leave out. `key` is empty unless the command was given one."""
    yield from _about_controls(report, reading, key)
    if report.unknown_waits:
        effect = "; the estimate takes them as 0, so it is too low" if report.estimate else ""
        yield warning(
            f"the wait is unknown for {report.unknown_waits:,} of {counted(report.grants, 'grant')},"
            f" as for all that version 1.10 or older recorded{effect}"
        )
    if reading.keyless_calls:
        calls = counted(reading.keyless_calls, "more call")
        yield warning(f"{calls} gave up or met a quota in a rush, on unrecorded keys")
    if report.refused:
        left_out = ", and the estimate leaves them out" if report.estimate else ""
        yield warning(
            f"a client token's quota refused {counted(report.refused, 'call')}; more permits would not help those"
            f" calls{left_out}" + ("" if report.by_token else "; --by token shows whose quota it was")
        )
    if report.estimate and report.gave_up:
        yield warning(
            f"the estimate leaves out {counted(report.gave_up, 'call')} that gave up, so it may be too low"
        )


def _about_controls(report: Report, reading: Reading, key: str) -> Iterator[Note]:
    controls, window = reading.controls, report.window
    if paused_ms := key and controls.of(key).pauses.within(*window):
        yield Note(f"the key was paused for {duration(paused_ms)}, and the figures leave that time out")
    elif report.paused_keys:
        yield Note(f"the figures leave out the paused time of {counted(report.paused_keys, 'key')}")
    elif report.by_token and controls.has_pauses:
        yield Note("the waits leave out any time in which their key was paused")
    if report.gave_up_paused:
        yield Note(
            f"the figures leave out {counted(report.gave_up_paused, 'call')} that gave up during a pause"
        )
    if report.unknown_controls:
        yield warning(
            f"the pauses or the permits in service are not fully known for {counted(report.unknown_controls, 'row')}"
        )
        if window.from_ms < controls.since_ms:
            yield warning(
                f"the nodes have deleted the changes of pools and pauses before {utc(controls.since_ms)} UTC"
            )
        gaps = [(start, end) for start, end in sorted(controls.of(key).gaps) if key and start < window.to_ms]
        for _, to_ms in gaps[-GAPS_SHOWN:]:
            yield warning(f"the history lacks a change of the key's pool or pause before {utc(to_ms)} UTC")
    if pool := controls.of(key).pool.now:
        limit = report.estimate.limit if report.estimate else pool.limit
        for caller in pool.stated_limits:
            if caller.limit < limit:
                yield warning(
                    f"{text(caller.name or 'an unnamed client')} states the limit {caller.limit}, so it gets no higher"
                    " slot and can wait beside free permits; remove the limit from that program"
                )
        if report.estimate and (disabled := limit - report.estimate.in_service):
            yield Note(
                f"the limit {limit:,} includes {counted(disabled, 'disabled slot')}, so the estimate is for"
                f" {counted(report.estimate.in_service, 'permit')}"
            )


def how_to_apply(row: Figures, limit: int, pool: PoolState | None, *, takes_permits: bool) -> Note:
    """Say how the key of `row` gets the limit of an estimate. `pool` is None unless the key is a pool now."""
    if not takes_permits:  # A pool of this name would refuse every one of today's callers.
        return Note(
            "the key is a lock, so its callers must change to a semaphore before it can have more permits"
        )
    if pool and pool.limit == limit:
        return Note(f"the pool already has the limit {limit:,}")
    is_plain = display_key(row.name) == row.name and not row.name.startswith("-")
    command = cmd.POOL_SET(row.name if is_plain else "NAME", limit=limit).unquoted
    if pool is None and limit > (row.limit or 0):
        stated = f"the limit {row.limit:,}" if row.limit else "a limit"
        return Note(
            f"the callers state {stated}, and get no higher slot; make the key a pool with this command,"
            " and then remove the limit from every caller: " + command
        )
    return Note("to apply this limit, run: " + command)
