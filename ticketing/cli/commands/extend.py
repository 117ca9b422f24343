"""`ticketing extend`."""

from ticketing.cli.completers import complete_key_and_token
from ticketing.cli.locking.extend import execute
from ticketing.cli.options import example, lock_command
from ticketing.common.advice import cmd

_HELP = f"""Extend a lock's lease.

TOKEN is the fencing token that {cmd.ACQUIRE!s} printed, and {cmd.LOCKS_SHOW("KEY")!s} shows it. A lease is never
shortened. Exits with 10 if that token no longer holds the key.
"""
_EXAMPLE = example("ticketing extend stock/42 1883295816089600 --lease 2m")

app = lock_command("extend", complete_key_and_token, execute, help=_HELP, epilog=_EXAMPLE)
