"""Options and typer setup that commands share."""

from __future__ import annotations

import os
from argparse import Namespace
from collections.abc import Callable
from inspect import Parameter, Signature
from pathlib import Path
from typing import Annotated, Any

import typer

from ticketing.admin.client import AdminAccess
from ticketing.cli import option_table
from ticketing.cli.arguments import Invocation
from ticketing.cli.completers import choices, complete_key, complete_node
from ticketing.cli.errors import usage_error, warn
from ticketing.cli.typer_classes import App, Group
from ticketing.inputs.client_file import ConnectionFlags, find_admin
from ticketing.inputs.values import parse_node_name


def _declare(option: option_table.Option) -> Any:
    complete = complete_key if option is option_table.KEY else choices(*option.suggestions)
    return typer.Option(
        *option.flags.split(), metavar=option.metavar, help=option.help, autocompletion=complete
    )


Output = Annotated[str, _declare(option_table.OUTPUT)]
Config = Annotated[str | None, _declare(option_table.CONFIG)]
Addr = Annotated[list[str] | None, _declare(option_table.ADDR)]
TokenFile = Annotated[str | None, _declare(option_table.TOKEN_FILE)]
Tls = Annotated[str | None, _declare(option_table.TLS)]
AdminConfig = Annotated[
    str | None,
    typer.Option(
        "--admin-config", metavar="FILE", help="The cluster's admin.toml. Default: beside client.toml."
    ),
]
AllowFutureDomain = Annotated[bool, _declare(option_table.ALLOW_FUTURE_DOMAIN)]
Yes = Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")]
Watch = Annotated[bool, typer.Option("--watch", "-w", help="Refresh until Ctrl-C.")]
Interval = Annotated[str, typer.Option("--interval", metavar="DURATION", help="Time between refreshes.")]
Reason = Annotated[str, typer.Option("--reason", metavar="TEXT", help="Record this in the audit log.")]
Node = Annotated[
    str | None,
    typer.Option("--node", metavar="N", help="The node: 2 or node-2.", autocompletion=complete_node),
]


def admin_access(flags: ConnectionFlags) -> AdminAccess:
    """Find and read `admin.toml`, and print any warnings about it."""
    return admin_access_and_directory(flags)[0]


def admin_access_and_directory(flags: ConnectionFlags) -> tuple[AdminAccess, Path]:
    """Like `admin_access`, but also return the cluster directory, which holds `admin.toml`."""
    found = find_admin(flags, os.environ, Path.cwd())
    for problem in found.warnings:
        warn(str(problem))
    return AdminAccess(found.nodes, found.token, found.tls), found.file.absolute().parent


def find_node(access: AdminAccess, text: str) -> tuple[str, str]:
    """Return the name and admin address of the node given as `2` or `node-2`."""
    name, nodes = parse_node_name(text), dict(access.nodes)
    if name not in nodes:
        raise usage_error(f"there is no node named {name}; admin.toml lists {', '.join(nodes)}")
    return name, nodes[name]


def example(command: str, *notes: str) -> str:
    """Return a help epilog: a command to copy, then further lines."""
    return "\n".join((f"Example: {command}", *notes))


def new_app(**settings: Any) -> typer.Typer:
    """Create the typer application of one command or command group."""
    return App(rich_markup_mode=None, add_completion=False, **{"cls": Group, **settings})


def lock_command(
    name: str, complete: Any, execute: Callable[[Namespace, Invocation], int], **settings: Any
) -> typer.Typer:
    """Create the typer application of a command in `option_table.LOCK_COMMANDS`."""

    def command(context: typer.Context, arguments: list[str] | None, **options: object) -> int:
        return execute(Namespace(arguments=arguments or [], **options), context.obj)

    fields: dict[str, tuple[Any, object]] = {
        "context": (typer.Context, None),
        "arguments": (
            Annotated[
                list[str] | None,
                typer.Argument(metavar=option_table.ARGUMENTS[name], autocompletion=complete),
            ],
            None,
        ),
    }
    for option in option_table.LOCK_COMMANDS[name]:
        kind = bool if option.metavar is None else list[str] | None if option.repeated else str | None
        fields[option.name] = (Annotated[kind, _declare(option)], False if kind is bool else option.default)
    # Typer reads a command's options from its signature.
    command.__annotations__ = {}
    command.__signature__ = Signature(  # type: ignore[attr-defined]
        [Parameter(key, Parameter.KEYWORD_ONLY, annotation=a, default=d) for key, (a, d) in fields.items()]
    )
    app = new_app()
    app.command(**settings)(command)
    return app
