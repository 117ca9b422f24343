"""Run the lock commands without typer, which takes longer to import than a lock takes to acquire.

This also makes them work in a client-only install. Help and syntax errors are left to typer, so that there is one
set of messages.
"""

from __future__ import annotations

import argparse
import importlib

from ticketing.cli.arguments import Invocation
from ticketing.cli.option_table import JSON, LOCK_COMMANDS


def run_without_typer(invocation: Invocation) -> int | None:
    """Return the exit code, or None if typer must handle this command line."""
    name, *words = invocation.words or [""]
    if name not in LOCK_COMMANDS or "--" in words:
        return None
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False, exit_on_error=False)
    for option in (*LOCK_COMMANDS[name], JSON):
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
    if vars(options).pop(JSON.name):
        options.output = "json"
    options.arguments = arguments
    code: int = importlib.import_module(f"ticketing.cli.locking.{name}").execute(options, invocation)
    return code
