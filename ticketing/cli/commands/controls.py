"""What `pool`, `locks pause` and `locks resume` share."""

import msgspec

from ticketing.cli.options import AdminContext
from ticketing.operate.api_client.controls import change_controls
from ticketing.operate.confirm import name_cluster
from ticketing.operate.console.errors import usage_error
from ticketing.protocol.fields import NOTE_BYTES_MAX, note_problem
from ticketing.protocol.reports.controls import Change, Changed


def parse_reason(reason: str, *, required: bool = False) -> str:
    """Return the value of `--reason`."""
    if required and not reason.strip():
        raise usage_error(
            "--reason is missing: callers and other operators are shown why", hint="add --reason TEXT"
        )
    if note_problem(reason):
        raise usage_error(f"--reason must be one line of at most {NOTE_BYTES_MAX} bytes")
    return reason.strip()


def apply(context: AdminContext, change: Change) -> tuple[Changed, dict[str, object]]:
    """Make a change, and return its outcome as a value and as JSON."""
    name_cluster(context.access, context.root)
    outcome = change_controls(context.access, change)
    return outcome, {"action": str(change.action), "key": change.key, **msgspec.to_builtins(outcome)}
