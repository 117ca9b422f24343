"""Commands of other programs, with the settings of the operator's site, so that they can be pasted as they stand."""

import os
import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from ticketing.common.advice.cmd import shell
from ticketing.common.advice.phrase import Command

KUBECTL = "TICKETING_KUBECTL"
"""The variable that holds the kubectl command, such as `kubectl --context prod`."""


def kubectl(namespace: str, *words: object) -> Command:
    """Return a kubectl command. Without its namespace, it could act on another release of the same name."""
    program = os.environ.get(KUBECTL, "").strip() or "kubectl"
    if "--token" in program or "--password" in program:  # Hints end up in logs and support bundles.
        program = f"${KUBECTL}"
    return shell(program)(namespace=namespace)(*words)


def wait_for_rollout(script: Path, namespace: str, nodes: int) -> Command:
    """Return the step that follows `kubectl apply`. The script's plain kubectl could reach another cluster."""
    if kubectl("").line() == "kubectl":
        return shell("sh")(script)
    return kubectl(namespace, "rollout", "status", "statefulset/node")(timeout=f"{300 * nodes}s")


def helm(namespace: str, *words: object) -> Command:
    """Return a Helm command."""
    return shell("helm")(namespace=namespace)(*words)


class Login(NamedTuple):
    """How the operator reaches a host over SSH."""

    destination: str
    options: Sequence[str] = ()
    sudo: bool = False

    def for_root(self, host: str) -> Login:
        """Return this login if it is known to give root's rights, and otherwise root's own at `host`."""
        if self.sudo or self.destination.removeprefix("ssh://").startswith("root@"):
            return self
        # The options may name a user, and ssh takes the first one.
        return Login(f"root@{host}", ("-l", "root", *self.options) if self.options else ())

    def run(self, *words: str) -> Command:
        """Return the command that runs these words on the host."""
        return shell("ssh")(*self.options, self.destination, *words)

    def as_root(self, *words: str) -> Command:
        """Like `run`, with sudo if the login needs it."""
        return self.run(*["sudo"] * self.sudo, *words)

    def copy(self, directory: Path, names: Sequence[str]) -> Command:
        """Return the command that copies a directory's files, which have these names, to the home directory."""
        if self.options or ":" in self.destination:  # scp gives `-p`, `-l` and a colon other meanings.
            pack = shell("tar -cf - -C")(directory, *names)
            return shell(f"{pack.line()} | {self.run('tar', '-xof', '-').line()}")
        return shell(f"scp {shlex.quote(str(directory))}/*")(f"{self.destination}:")
