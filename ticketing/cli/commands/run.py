"""`ticketing run`."""

from ticketing.cli.completers import complete_key
from ticketing.cli.locking.run import execute
from ticketing.cli.options import example, lock_command

_HELP = """Run a command while holding a lock.

The lease is extended while CMD runs, and CMD is stopped if the lock is lost. CMD finds its fencing token in
TICKETING_FENCING_TOKEN.

Up to 16 keys are locked together, all or none. With --limit or --pool, CMD finds its slot number in TICKETING_SLOT.
With --weight, it finds all its slots in TICKETING_SLOTS, such as 0,1,5.

Exits with CMD's code, or with 3 if the lock is held elsewhere, 11 if it was lost, and 124 after --max-time.
With --once, a skip for another host's run exits with 0. If an earlier run has not ended, no host runs CMD, and the
call that finds this out exits with 3. In an outage, a call with --once fails after half of HOLD. If the key is paused,
the call fails at once.
"""
_EXAMPLE = example("ticketing run backup --wait 10m --max-time 1h -- ./backup.sh")

app = lock_command("run", complete_key, execute, help=_HELP, epilog=_EXAMPLE)
