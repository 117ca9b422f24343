"""`ticketing acquire`."""

from ticketing.cli.completers import complete_key
from ticketing.cli.locking.acquire import execute
from ticketing.cli.options import example, lock_command

_HELP = """Acquire a lock and print its fencing token.

The lock stays held until you release it or its lease expires.

With `-- CMD`, run CMD under the lock and release it afterwards. CMD is stopped before the lease expires, so a longer
job needs --extend or `ticketing run`.
"""
_EXAMPLE = example("ticketing acquire stock/42 --wait 5 --lease 30")

app = lock_command("acquire", complete_key, execute, help=_HELP, epilog=_EXAMPLE)
