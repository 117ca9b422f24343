"""What an operator should do, where that depends on the platform. Commands, the dashboard and the log share it.

A remedy is a `Phrase`, so it can be a hint by itself or part of a sentence. Its words are a clause in lower case.
"""

from __future__ import annotations

from dataclasses import dataclass

from ticketing.advice import Command, Label, Phrase, Prose, cmd
from ticketing.inputs.platforms import KUBERNETES_PAGE, Platform

GET_PODS = cmd.shell("kubectl get pods")
_ROLLOUT = cmd.shell("kubectl rollout restart") + " on the nodes' StatefulSet"


class Remedy(Phrase):
    """A subclass holds the facts, and says in `words` what to do. A test renders each one for every platform."""

    def words(self) -> Prose:
        """Return the advice."""
        raise NotImplementedError

    @property
    def parts(self) -> tuple[str | Command | Label, ...]:
        """Those of `words`."""
        return Phrase(self.words()).parts


@dataclass(frozen=True, eq=False)
class StartNodes(Remedy):
    """Start the nodes that an outage is waiting for."""

    platform: Platform

    def words(self) -> Prose:
        if self.platform is Platform.KUBERNETES:
            return "run " + GET_PODS + " and fix what keeps a node's pod from running"
        if self.platform is Platform.LOCAL:
            return "run " + cmd.NODE_START(all=True)
        return "run " + cmd.NODE_START_ON_HOST + " (or start the service) for each stopped node"


@dataclass(frozen=True, eq=False)
class RestoreNode(Remedy):
    """Bring back a node that is down while the others serve."""

    platform: Platform
    name: str

    def words(self) -> Prose:
        name = self.name
        if self.platform is Platform.KUBERNETES:
            return (
                "find out with "
                + GET_PODS
                + f" why {name} does not start; "
                + ReplaceIfGone(self.platform, name)
            )
        if self.platform is Platform.LOCAL:
            start = cmd.NODE_START(node=name, detach=True)
            return f"start {name} with " + start + "; if its process hangs, end that first"
        return (
            f"start the service or container of {name}, or check its network if it runs;"
            " if its host is gone for good, run " + cmd.NODE_REPLACE(node=name, host="HOST")
        )


@dataclass(frozen=True, eq=False)
class ReplaceIfGone(Remedy):
    """Give up a node that a new domain needs, but that will never start again where it was."""

    platform: Platform
    name: str

    def words(self) -> Prose:
        if self.platform is Platform.KUBERNETES:
            return f"if the worker or the volume of {self.name} is gone for good, move its pod (see {KUBERNETES_PAGE})"
        replace = cmd.NODE_REPLACE(node=self.name, host="HOST", form=True)
        return f"if the host of {self.name} is gone for good or its node exits with 12, run " + replace


@dataclass(frozen=True, eq=False)
class RestartNode(Remedy):
    """Restart one node. The words follow "run"."""

    platform: Platform
    name: str

    def words(self) -> Prose:
        return _ROLLOUT if self.platform is Platform.KUBERNETES else cmd.NODE_RESTART(self.name)


@dataclass(frozen=True, eq=False)
class RestartInTurn(Remedy):
    """Restart every node, one at a time."""

    platform: Platform

    def words(self) -> Prose:
        if self.platform is Platform.KUBERNETES:
            return "run " + _ROLLOUT + f" (see {KUBERNETES_PAGE})"
        if self.platform is Platform.LOCAL:
            return "run " + cmd.NODE_RESTART(rolling=True)
        return "restart the nodes one at a time (see docs/operations/restart-and-upgrade.md)"


@dataclass(frozen=True, eq=False)
class UpdateFiles(Remedy):
    """Bring the cluster directory's files to the nodes. Kubernetes has no `config push`."""

    platform: Platform
    on_hosts: Prose = "run " + cmd.CONFIG_PUSH + ", or copy the current files to the hosts"

    def words(self) -> Prose:
        if self.platform is Platform.KUBERNETES:
            return (
                "check that every pod runs and that the nodes' Secret is up to date, and give the pods two minutes"
                f" to load it (see {KUBERNETES_PAGE})"
            )
        return self.on_hosts


@dataclass(frozen=True, eq=False)
class UpdateAdminFile(Remedy):
    """Update an admin.toml that has missed a replacement or a resize."""

    platform: Platform

    def words(self) -> Prose:
        if self.platform is Platform.KUBERNETES:
            return (
                "a pod gets the current file within two minutes; elsewhere, use the newest cluster directory"
            )
        return cmd.CONFIG_PUSH + " updates the cluster directory"


@dataclass(frozen=True, eq=False)
class RemoveInstallation(Remedy):
    """Get rid of a node that was replaced or removed."""

    platform: Platform

    def words(self) -> Prose:
        if self.platform is Platform.KUBERNETES:
            return f"delete its pod, or after a resize lower the number of pods (see {KUBERNETES_PAGE})"
        return "disable its service on the old host and delete its directory"
