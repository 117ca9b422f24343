"""`ticketing acquire`."""

from ticketing.cli.completers import complete_key
from ticketing.cli.locking.acquire import execute
from ticketing.cli.options import example, lock_command
from ticketing.common.advice import cmd

_HELP = f"""Acquire a lock and print its fencing token.

The lock stays held until you release it or its lease expires.

With --limit or --pool, each permit has a slot: a number below the limit that no other holder has, such as that of a
test environment. A script reads it from --slots-file.

To hold it across the steps of a pipeline, add --extend and --max-time. The command prints the fencing token and
returns, and a background process extends the lease. Nothing stops a step that has begun if the lock is lost, and a
runner can end that process with its container, so prefer one script under `ticketing run`.

Pass the fencing token to the later steps. Start each with {cmd.EXTEND("KEY", "TOKEN")!s}, which exits with 10 if the
lock has been lost. Success shows that the lock has lasted until now, not that the background process is alive.

Put {cmd.RELEASE("KEY", "TOKEN")!s} in a last step that also runs after a failure. Skip it after a cancellation,
because the cancelled step may still be working. Without a release, the key stays blocked until --max-time is over, or
an operator uses {cmd.LOCKS_REVOKE("KEY", "TOKEN")!s}. The background process exits within a third of the lease after
the release.

With `-- CMD`, run CMD under the lock and release it afterwards. The lease is extended while CMD runs. If you give
--lease without --extend, the lease is fixed, and CMD is stopped before it expires.
"""
_EXAMPLE = example(
    "ticketing acquire stock/42 --wait 5 --lease 30",
    "Across steps: token=$(ticketing acquire staging --wait 1h --extend --max-time 2h)",
)

app = lock_command("acquire", complete_key, execute, help=_HELP, epilog=_EXAMPLE)
