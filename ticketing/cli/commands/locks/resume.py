"""`ticketing locks resume`: end a pause."""

from ticketing.cli.commands.controls import apply, parse_reason
from ticketing.cli.commands.locks.options import Key, KeyOption, Prefix, parse_key_or_prefix
from ticketing.cli.options import AdminContext, Reason, example, new_app
from ticketing.operate.console.controls import describe_pause, resume_command, subject
from ticketing.operate.console.errors import CommandFailed, ExitCode
from ticketing.operate.console.page.blocks import done
from ticketing.operate.console.result import Result, warning
from ticketing.operate.console.text import Cell
from ticketing.operate.console.words import sentence
from ticketing.protocol.reports.controls import Action, Change

OTHERS_SHOWN = 5

app = new_app()


@app.command(epilog=example("ticketing locks resume --prefix deploy/"))
def resume(
    key: Key = None,
    key_option: KeyOption = None,
    prefix: Prefix = None,
    reason: Reason = "",
    *,
    context: AdminContext,
) -> Result:
    """End the pause of a key, a pool or a prefix.

    Name the key or prefix exactly as you did when you paused it. The waiters are then served in their order. If
    another paused prefix still covers the key, the command says so, and exits with 9. `ticketing status` lists the
    pauses.
    """
    name, is_prefix = parse_key_or_prefix(key, key_option, prefix), prefix is not None
    outcome, fields = apply(context, Change(Action.RESUME, name, parse_reason(reason), is_prefix))
    what = subject(name, prefix=is_prefix)
    if covering := [each for each in outcome.pauses if each.prefix and name.startswith(each.key)]:
        failure = CommandFailed(
            f"{what} is still paused, because {describe_pause(covering[0])}",
            ExitCode.UNHEALTHY,
            hint="to resume all of its keys, run " + resume_command(covering[0]),
        )
        return Result(fields, (), failure=failure)
    verdict = f"{what} is no longer paused" if outcome.changed else f"{what} was not paused"
    notes = [
        warning(f"{describe_pause(each)}; end that pause with " + resume_command(each))
        for each in outcome.pauses[:OTHERS_SHOWN]
    ]
    return Result(fields, verdict, notes=notes, page=done(Cell(sentence(verdict))))
