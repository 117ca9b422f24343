"""A scripted `chronyc`."""

from ticketing.server.shell.chrony import Checker


def check(command, error_max_s, **options):
    """Return the first verdict of a node that has just started."""
    return Checker(command, error_max_s, **options).check()


def script(directory, text):
    path = directory / "chronyc"
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)
    return str(path)
