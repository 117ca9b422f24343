"""The `ticketing locks` command group."""

from ticketing.cli.options import example, new_app
from ticketing.cli.typer_classes import lazy_group

_COMMANDS = ("list", "show", "history", "stats", "pause", "resume", "revoke")

app = new_app(
    cls=lazy_group({"Commands": {name: f"locks.{name}" for name in _COMMANDS}}), no_args_is_help=True
)


@app.callback(epilog=example("ticketing locks list stock/"))
def locks() -> None:
    """Inspect, pause and revoke locks, and read their history."""
