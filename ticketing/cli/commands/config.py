"""The `ticketing config` commands."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Annotated

import typer

from ticketing.cli.arguments import wants_json
from ticketing.cli.errors import ExitCode, say, warn
from ticketing.cli.options import Addr, Config, Output, Tls, TokenFile, example, new_app
from ticketing.cli.output import write_json, write_line, write_table
from ticketing.config.check import Checked, check_path, display_value, effective_values
from ticketing.inputs.client_file import ConnectionFlags, find_access

app = new_app(no_args_is_help=True)


@app.callback(epilog=example("ticketing config check ticketing-cluster"))
def config_group() -> None:
    """Check and show configuration files."""


@app.command(epilog=example("ticketing config check ticketing-cluster"))
def check(
    file: Annotated[
        Path, typer.Argument(metavar="FILE", help="node.toml, client.toml, admin.toml, or a directory.")
    ],
    output: Output = "text",
) -> int:
    """Validate configuration files.

    Reports every error with its file, line and key, and exits with 2 if there is one.
    """
    as_json = wants_json(output)
    found = check_path(file)
    bad = [problem for checked in found for problem in checked.problems]
    if as_json:
        write_json({"ok": not bad, "files": [_as_json(checked) for checked in found]})
    for checked in found:
        for warning in checked.warnings:
            warn(str(warning))
        for problem in checked.problems:
            say(f"error: {problem}")
        if not as_json and not checked.problems:
            write_line(f"{checked.file}: ok")
    return ExitCode.USAGE if bad else ExitCode.DONE


@app.command(epilog=example("ticketing config show ticketing-cluster/node-1"))
def show(
    file: Annotated[
        Path | None,
        typer.Argument(
            metavar="FILE", help="A TOML file or its directory. Default: the connection settings."
        ),
    ] = None,
    config: Config = None,
    addr: Addr = None,
    token_file: TokenFile = None,
    tls: Tls = None,
    output: Output = "text",
) -> int:
    """Show effective values and their sources.

    Secrets are masked.
    """
    as_json = wants_json(output)
    if file is not None:
        rows = [(value.key, value.value, value.source) for value in effective_values(file)]
    else:
        flags = ConnectionFlags(config=config, addrs=addr or (), token_file=token_file, tls=tls)
        access = find_access(flags, os.environ, Path.cwd())
        rows = [(key, display_value(key, getattr(access, key)), source) for key, source in access.sources]
    if as_json:
        write_json(
            {"values": [{"key": key, "value": value, "source": source} for key, value, source in rows]}
        )
    else:
        write_table(("KEY", "VALUE", "FROM"), rows)
    return ExitCode.DONE


def _as_json(checked: Checked) -> dict[str, object]:
    return {
        "file": str(checked.file),
        "kind": checked.kind,
        "problems": [{"key": p.key, "line": p.line or None, "message": p.message} for p in checked.problems],
        "warnings": [{"key": p.key, "line": p.line or None, "message": p.message} for p in checked.warnings],
    }
