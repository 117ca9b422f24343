"""Command groups that import a command's module only when it is needed."""

from __future__ import annotations

import difflib
import importlib
from collections.abc import Mapping
from typing import Any

import typer
from typer.core import TyperGroup


def lazy_group(modules: Mapping[str, str]) -> type[TyperGroup]:
    """Return a group class. `modules` maps command names to modules below `cli.commands` that define `app`."""

    class LazyGroup(TyperGroup):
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
