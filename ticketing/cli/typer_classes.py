"""Typer subclasses that give all commands the same behaviour."""

from __future__ import annotations

import difflib
import importlib
from collections.abc import Mapping
from typing import Any

import typer
from typer.core import TyperCommand, TyperGroup

from ticketing.cli.errors import ExitCode, say
from ticketing.cli.output import write_line


class _Help:
    """Print help through `write_line`, so that a closed pipe or a full disk ends it like any other output."""

    def get_help_option(self, ctx: Any) -> Any:
        option = super().get_help_option(ctx)  # type: ignore[misc]
        option.callback = _show_help
        return option


def _show_help(ctx: Any, _option: Any, given: bool) -> None:
    if given and not ctx.resilient_parsing:
        write_line(ctx.get_help())
        raise typer.Exit


class Command(_Help, TyperCommand):
    """A command without subcommands."""


class Group(_Help, TyperGroup):
    """A command with subcommands."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Treat a missing subcommand as a usage error that shows the help."""
        if not args and not ctx.resilient_parsing:
            say(ctx.get_help())
            raise typer.Exit(ExitCode.USAGE)
        return super().parse_args(ctx, args)


class App(typer.Typer):
    """An application whose commands are instances of `Command`."""

    def command(self, name: str | None = None, **settings: Any) -> Any:
        """Return the decorator that registers a command."""
        return super().command(name, cls=Command, **settings)


def lazy_group(modules: Mapping[str, str]) -> type[TyperGroup]:
    """Return a group class. `modules` maps command names to modules below `cli.commands` that define `app`."""

    class LazyGroup(Group):
        def list_commands(self, _ctx: Any) -> list[str]:
            return list(modules)

        def get_command(self, _ctx: Any, name: str) -> Any:
            if name not in modules:
                return None
            command = typer.main.get_command(
                importlib.import_module(f"ticketing.cli.commands.{modules[name]}").app
            )
            command.name = name
            return command

        def resolve_command(self, ctx: Any, args: list[str]) -> Any:
            # Typer can suggest only commands that are already imported.
            close = difflib.get_close_matches(args[0], modules, n=1)
            if close and args[0] not in modules and not ctx.resilient_parsing:
                ctx.fail(f"No such command {args[0]!r}. Did you mean {close[0]!r}?")
            return super().resolve_command(ctx, args)

    return LazyGroup
