"""Run the lock commands and a node without typer, which takes longer to import than a lock takes to acquire.

This also makes the lock commands work in a client-only install. Help and syntax errors are left to typer where it is
installed.
"""

from __future__ import annotations

import argparse
import functools
import importlib
import os
from pathlib import Path

from ticketing.cli.arguments import Invocation
from ticketing.cli.context import Context
from ticketing.cli.option_table import ARGUMENTS, CONTEXT, JSON, LOCK_COMMANDS, syntax_hint
from ticketing.console.errors import ExitCode, suggest_cluster, usage_error, warn
from ticketing.console.output import write_line
from ticketing.inputs.layout import ADMIN_FILE, CLIENT_FILE
from ticketing.operate.lookup import context_path


def run_without_typer(invocation: Invocation) -> int | None:
    """Return the exit code, or None if typer must handle this command line."""
    name, *words = invocation.words or [""]
    if name not in LOCK_COMMANDS or "--" in words:
        return None
    # Without a width, argparse imports shutil and three compression libraries to measure the terminal.
    formatter = functools.partial(argparse.HelpFormatter, width=80)
    parser = argparse.ArgumentParser(
        add_help=False, allow_abbrev=False, exit_on_error=False, formatter_class=formatter
    )
    for option in (*LOCK_COMMANDS[name], CONTEXT, JSON):
        if option.metavar is None:
            parser.add_argument(*option.flags.split(), action="store_true")
        else:
            action = "append" if option.repeated else "store"
            parser.add_argument(*option.flags.split(), action=action, default=option.default)
    try:
        options, arguments = parser.parse_known_args(words)
    except argparse.ArgumentError:
        return None
    # Before Python 3.13, argparse turns `--key=--` into an empty list.
    if any(word.startswith("-") for word in arguments) or any(word.endswith("=--") for word in words):
        return None
    if options.context is not None:
        options.config = str(context_path(options.context, config=options.config, uses_addresses=True))
        invocation = invocation._replace(context=options.context)
    suggest_cluster(context=options.context, config=options.config, addrs=options.addr or ())
    context = Context(invocation, "json" if options.json else options.output)
    del options.json, options.output, options.context
    options.arguments = arguments
    module = importlib.import_module(f"ticketing.cli.locking.{name}")
    return context.run(lambda: module.execute(options, context))


def node_to_start(invocation: Invocation) -> Path | None:
    """Return the node's file if the command is just `node start --config FILE`, as in a service unit."""
    match invocation.words:
        case ["node", "start", "--config" | "-c", name] if os.path.isfile(name):  # noqa: PTH113 - never raises
            file = Path(name)
            return None if file.name in (CLIENT_FILE, ADMIN_FILE) else file
    return None


def explain_without_typer(invocation: Invocation) -> int | None:
    """Print the version, or a lock command's help or syntax error. Return None for any other command."""
    name, *words = invocation.words or [""]
    if name in ("--version", "version"):
        from ticketing.cli.version import version_line

        write_line(version_line())
        return ExitCode.DONE
    if name not in LOCK_COMMANDS:
        return None
    if not {"-h", "--help"} & set(words):
        hint = syntax_hint(invocation.words) or f"see `ticketing {name} --help`"
        raise usage_error("an option is unknown or lacks its value", hint=hint)
    write_line(f"Usage: ticketing {name} [OPTIONS] {ARGUMENTS[name]}\n\nOptions:")
    for option in (*LOCK_COMMANDS[name], CONTEXT, JSON):
        flags = f"{', '.join(option.flags.split())} {option.metavar or ''}".rstrip()
        write_line(
            f"  {flags}\n      {option.help}" + (f" Default: {option.default}." if option.default else "")
        )
    return ExitCode.DONE


def warn_of_double_installation(invocation: Invocation) -> None:
    """Tell the user of both distributions what to change. Shell completion passes no words, and stays silent."""
    from ticketing.inputs.distributions import double_installation_warning

    if invocation.words and (warning := double_installation_warning()):
        warn(warning)
