"""`ticketing release`."""

from ticketing.cli.completers import complete_key_and_token
from ticketing.cli.locking.release import execute
from ticketing.cli.options import example, lock_command
from ticketing.common.advice import cmd

_HELP = f"""Release a lock.

TOKEN is the fencing token that {cmd.ACQUIRE!s} printed, and {cmd.LOCKS_SHOW("KEY")!s} shows it. Exits with 10 if
that token no longer holds the key.

To take a stuck lock from another holder, use {cmd.LOCKS_REVOKE!s}, which records who did it and why.
"""
_EXAMPLE = example("ticketing release stock/42 1883295816089600")

app = lock_command("release", complete_key_and_token, execute, help=_HELP, epilog=_EXAMPLE)
