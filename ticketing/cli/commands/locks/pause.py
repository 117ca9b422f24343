"""`ticketing locks pause`: stop new grants of a key or prefix, and wait for its holders."""

from typing import Annotated

import typer

from ticketing.cli.arguments import seconds
from ticketing.cli.commands.controls import apply, parse_reason
from ticketing.cli.commands.locks.history import PREFIX_ENDS
from ticketing.cli.commands.locks.options import Key, KeyOption, Prefix, parse_key_or_prefix
from ticketing.cli.options import AdminContext, example, new_app
from ticketing.common.advice import cmd
from ticketing.operate.api_client.client import AdminAccess
from ticketing.operate.api_client.controls import fetch_controls
from ticketing.operate.api_client.keys import display_key
from ticketing.operate.api_client.listing import fetch_locks
from ticketing.operate.console import steps
from ticketing.operate.console.cells import text, utc
from ticketing.operate.console.controls import resume_command, subject
from ticketing.operate.console.errors import CommandFailed, ExitCode, usage_error
from ticketing.operate.console.page.blocks import Block, done
from ticketing.operate.console.result import Note, Result, warning
from ticketing.operate.console.text import Cell
from ticketing.operate.console.words import counted, sentence
from ticketing.operate.polling import attempts
from ticketing.protocol.fields import MARKER_SUFFIX
from ticketing.protocol.reports.controls import PAUSE_S_MAX, Action, Change
from ticketing.protocol.reports.models import PAGE_MAX, Lock, PauseInfo, parse

POLL_S = 0.5
TIMEOUT_DEFAULT = "1h"

app = new_app()


@app.command(epilog=example("ticketing locks pause --prefix deploy/ --reason 'incident' --wait"))
def pause(
    key: Key = None,
    key_option: KeyOption = None,
    prefix: Prefix = None,
    reason: Annotated[
        str, typer.Option(metavar="TEXT", help="Required. Every caller of the key can read this reason.")
    ] = "",
    length: Annotated[
        str | None, typer.Option("--for", metavar="DURATION", help="Resume after this time. Default: never.")
    ] = None,
    wait: Annotated[bool, typer.Option("--wait", help="Return only when all holders have finished.")] = False,
    timeout: Annotated[
        str | None,
        typer.Option(metavar="DURATION", help=f"The time limit of --wait. Default: {TIMEOUT_DEFAULT}."),
    ] = None,
    *,
    context: AdminContext,
) -> Result:
    """Stop granting a key, a pool or all keys with a prefix.

    Holders keep and extend their locks, and waiters keep their order. Callers are told the reason and who gave it.
    The pause survives restarts and crashes, until `ticketing locks resume` or the end of --for.

    To drain a key, add --wait. If holders remain after --timeout, the command exits with 3, and the pause stays.
    """
    name, why = parse_key_or_prefix(key, key_option, prefix), parse_reason(reason, required=True)
    if timeout is not None and not wait:
        raise usage_error(
            "--timeout is the time limit of --wait", hint="add --wait, or use --for to end the pause"
        )
    for_s = None if length is None else seconds(length, "--for", 1, PAUSE_S_MAX)
    timeout_s = seconds(TIMEOUT_DEFAULT if timeout is None else timeout, "--timeout", 0, PAUSE_S_MAX)
    outcome, fields = apply(context, Change(Action.PAUSE, name, why, prefix is not None, for_s=for_s))
    wanted = PauseInfo(name, prefix is not None)
    own = next((each for each in outcome.pauses if _is_same(each, wanted)), wanted)
    verdict = f"{subject(name, prefix=own.prefix)} {'is now' if outcome.changed else 'was already'} paused"
    verdict += f" until {utc(own.until_ms)} UTC" if own.until_ms else ""
    failure, details = None, ["Holders keep their locks."]
    if wait:
        with steps.showing(as_json=context.json):
            failure = _drain(context.access, own, timeout_s)
            if failure:
                steps.abandon()
        fields["drained"] = failure is None
        details = [] if failure else ["No holder is left."]
    page: list[Block] = [
        *done(Cell(sentence(verdict)), *details),
        "",
        "To end the pause, run:",
        resume_command(own),
    ]
    verdict += ", and has no holder" if wait and not failure else ""
    return Result(fields, verdict, notes=_too_narrow(own), failure=failure, page=page)


def _too_narrow(own: PauseInfo) -> list[Note]:
    """Warn of a name that is probably meant as a prefix or a pattern, because its pause holds none of those keys."""
    if not own.key.endswith("*" if own.prefix else PREFIX_ENDS):
        return []
    problem = "* is no wildcard in --prefix" if own.prefix else "KEY is one whole key"
    if not (stem := display_key(own.key.rstrip("*"))):
        return [warning(f"{problem}, so other keys are not paused")]
    return [
        warning(
            f"{problem}, so the other keys that begin with {stem} are not paused; to pause them, use --prefix {stem}"
            " instead, and end this pause with " + resume_command(own)
        )
    ]


def _is_same(one: PauseInfo, other: PauseInfo) -> bool:
    return (one.key, one.prefix) == (other.key, other.prefix)


def _drain(access: AdminAccess, own: PauseInfo, timeout_s: float) -> CommandFailed | None:
    """Wait until the paused keys have no holder, or return why they still may have one."""
    steps.begin("Waiting for the holders to finish")
    remaining = "the holders unknown, because no serving leader has listed them all"
    for _ in attempts(timeout_s, POLL_S):
        listing = fetch_locks(access, "key", own.key, "", PAGE_MAX)
        # The pause is read second, so that an empty listing was made while it still held.
        if not any(_is_same(each, own) for each in fetch_controls(access).pauses):
            return CommandFailed(
                "the pause has ended before the holders did, so the keys are being granted again",
                hint="pause them again, with a longer --for or without one",
            )
        locks = [parse(Lock, row) for row in listing.locks]
        # The marker of `once` only records a run, and outlasts it.
        held = [one for one in locks if one.token and own.overlaps(one.key) and not _is_marker(one, own)]
        if held:
            first = f"{display_key(held[0].key)} by {text(held[0].name)}"
            remaining = f"{counted(len(held), 'lock')} still held, such as {first}"
            steps.waiting(sentence(remaining))
        elif not (listing.stale or (listing.more and own.prefix)):
            return None
    return CommandFailed(
        f"the time limit has ended with {remaining}; the pause stays",
        ExitCode.NOT_ACQUIRED,
        hint="run the command again to wait longer, or see the holders with " + cmd.LOCKS_LIST(own.key),
    )


def _is_marker(lock: Lock, own: PauseInfo) -> bool:
    return own.prefix and lock.key.endswith(MARKER_SUFFIX)
