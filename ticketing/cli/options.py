"""Options, contexts and typer setup that commands share."""

from __future__ import annotations

import os
from argparse import Namespace
from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property
from inspect import Parameter
from pathlib import Path
from typing import Annotated, Any

import typer

from ticketing.admin.client import AdminAccess
from ticketing.cli import option_table
from ticketing.cli.arguments import Invocation
from ticketing.cli.completers import complete_node
from ticketing.cli.context import Context
from ticketing.cli.errors import usage_error, warn
from ticketing.cli.typer_classes import App, Group, declare, set_signature
from ticketing.inputs.client_file import AdminSettings, ConnectionFlags, find_admin
from ticketing.inputs.values import parse_node_name

Output = Annotated[str, declare(option_table.OUTPUT)]
Config = Annotated[str | None, declare(option_table.CONFIG)]
Addr = Annotated[list[str] | None, declare(option_table.ADDR)]
TokenFile = Annotated[str | None, declare(option_table.TOKEN_FILE)]
Tls = Annotated[str | None, declare(option_table.TLS)]
AdminConfig = Annotated[
    str | None,
    typer.Option(
        "--admin-config", metavar="FILE", help="The cluster's admin.toml. Default: beside client.toml."
    ),
]
AllowFutureDomain = Annotated[bool, declare(option_table.ALLOW_FUTURE_DOMAIN)]
Yes = Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")]
Watch = Annotated[bool, typer.Option("--watch", "-w", help="Refresh until Ctrl-C.")]
Interval = Annotated[str, typer.Option("--interval", metavar="DURATION", help="Time between refreshes.")]
Reason = Annotated[str, typer.Option("--reason", metavar="TEXT", help="Record this in the audit log.")]
Node = Annotated[
    str | None,
    typer.Option("--node", metavar="N", help="The node: 2 or node-2.", autocompletion=complete_node),
]


@dataclass(frozen=True)
class AdminContext(Context):
    """The context of a command that calls the admin API."""

    config: Config = None
    admin_config: AdminConfig = None

    @property
    def flags(self) -> ConnectionFlags:
        """The options that say where the configuration is."""
        return ConnectionFlags(config=self.config, admin_config=self.admin_config)

    @property
    def access(self) -> AdminAccess:
        """The nodes and the credentials in `admin.toml`."""
        return AdminAccess(self._settings.nodes, self._settings.token, self._settings.tls)

    @property
    def root(self) -> Path:
        """The cluster directory, which holds `admin.toml`."""
        return self._settings.file.absolute().parent

    @cached_property
    def _settings(self) -> AdminSettings:
        found = find_admin(self.flags, os.environ, Path.cwd())
        for problem in found.warnings:
            warn(str(problem))
        return found


@dataclass(frozen=True)
class ClientContext(Context):
    """The context of a command that uses the client's connection settings."""

    config: Config = None
    addr: Addr = None
    token_file: TokenFile = None
    tls: Tls = None

    @property
    def flags(self) -> ConnectionFlags:
        """The options that override `client.toml` and the environment."""
        return ConnectionFlags(
            config=self.config, addrs=self.addr or (), token_file=self.token_file, tls=self.tls
        )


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

    def command(typer_context: typer.Context, arguments: list[str] | None, **options: object) -> int:
        return execute(Namespace(arguments=arguments or [], **options), typer_context.obj)

    fields: dict[str, tuple[Any, object]] = {
        "typer_context": (typer.Context, None),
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
        fields[option.name] = (Annotated[kind, declare(option)], False if kind is bool else option.default)
    set_signature(
        command,
        [Parameter(key, Parameter.KEYWORD_ONLY, annotation=a, default=d) for key, (a, d) in fields.items()],
    )
    app = new_app()
    app.command(**settings)(command)
    return app
