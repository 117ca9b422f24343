"""What an operator should do, where that depends on the platform. Commands, the dashboard and the log share it.

A remedy is a `Phrase`, so it can be a hint by itself or part of a sentence. Its words are a clause in lower case.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from ticketing.common.advice import Command, NextStep, Phrase, Prose, Step, cmd, joined
from ticketing.common.advice.phrase import Part
from ticketing.common.advice.programs import kubectl
from ticketing.common.inputs.addresses import is_loopback
from ticketing.protocol.reports.platforms import (
    KUBERNETES_PAGE,
    Platform,
    Site,
    UnfinishedChange,
    in_tools_container,
)

START_ALL = cmd.NODE_START(all=True, detach=True)
"""What a terminal suggests for the stopped nodes of this machine. It leaves the terminal free for the next command."""


def resume_command(change: UnfinishedChange) -> Command:
    """Return the command that continues a replacement or a resize."""
    command = cmd.NODE_REPLACE(node=change.node) if change.node else cmd.RESIZE
    return command(start=change.starts_here)


def finish_change(change: UnfinishedChange) -> NextStep:
    """Return the step that advances a replacement or a resize."""
    state = f"{change.node} is being replaced" if change.node else "a resize is unfinished"
    action, command = "to finish that, run", resume_command(change)
    if change.old_in_the_way:
        action, command = "the new node needs the old one's ports, so run", cmd.NODE_STOP(change.node)
    subject = state if change.node else state.capitalize()
    return NextStep(f"{state}; {action} " + command, f"{subject}. {action.capitalize()}:", command)


def get_pods(site: Site) -> Command:
    """Return the command that lists the pods in the nodes' namespace."""
    return kubectl(site.pod.namespace, "get", "pods")


def start_over_ssh(site: Site, name: str, *, enable: bool = False) -> Command | None:
    """Return the command that starts a node's service from here, if admin.toml says how to log in to its host."""
    login = site.logins.get(name)
    return cmd.shell(f"{login} {systemctl_start(name, enable=enable).line()}") if login else None


def after_start(site: Site, name: str) -> dict[str, Command]:
    """Return what to run if a start does not help, by the words that follow "if" in the advice.

    `systemctl start` reports success both for a process that hangs and for one that exits again.
    """
    if not (login := site.logins.get(name)):
        return {}
    return {
        "it exits again, read why with": cmd.shell(f"{login} journalctl -n 20 -u ticketing@{name}"),
        "its process hangs, run": cmd.shell(f"{login} systemctl restart ticketing@{name}"),
    }


def systemctl_start(name: str, *, enable: bool) -> Command:
    """Return the command that starts a node's service on its own host."""
    return cmd.shell("systemctl enable --now" if enable else "systemctl start")(f"ticketing@{name}")


def _host_of(site: Site, name: str) -> str:
    """Return the machine to name in advice, or "". Under Compose, a node's host is its container."""
    host = site.hosts.get(name, name)
    return "" if host == name or is_loopback(host) or in_tools_container() else host


def _listed(items: Sequence[Prose]) -> Prose:
    return joined(" and ", filter(None, (joined(", ", items[:-1]), *items[-1:])))


class Remedy(Phrase):
    """A subclass holds the facts, and says in `words` what to do. A test renders each one for every platform."""

    def words(self) -> Prose:
        """Return the advice."""
        raise NotImplementedError

    @property
    def parts(self) -> tuple[Part, ...]:
        """Those of `words`."""
        return Phrase(self.words()).parts


@dataclass(frozen=True, eq=False)
class StartNodes(Remedy):
    """Start the nodes that an outage is waiting for."""

    site: Site
    names: Collection[str]
    first: bool = False
    """Whether this is the cluster's first start. A unit that is only started then stays down after a reboot."""

    def words(self) -> Prose:
        site, names = self.site, sorted(self.names)
        if site.platform is Platform.KUBERNETES:
            return "run " + get_pods(self.site) + " and fix what keeps a node's pod from running"
        if site.platform is Platform.LOCAL:
            return "run " + cmd.NODE_START(all=True)
        commands = [command for name in names if (command := start_over_ssh(site, name, enable=self.first))]
        if names and len(commands) == len(names):
            return "run " + _listed(commands)
        # Pasted on the operator's machine, `node start` would run a copy of a node there.
        if hosts := [_host_of(site, name) for name in names if _host_of(site, name)]:
            where = _listed([f"{name} on {site.hosts.get(name, 'its host')}" for name in names])
            example = systemctl_start(next(name for name in names if _host_of(site, name)), enable=self.first)
            return f"start {where}, for example with " + example + f" on {hosts[0]}"
        where = "for" if in_tools_container() else "on the host of"
        return "run " + cmd.NODE_START_ON_HOST + f" (or start the service) {where} each stopped node"

    def step(self, condition: str = "") -> Step:
        """Return the form for a terminal. `condition` is the start of its sentence, such as `If they have exited, `."""
        site, names = self.site, sorted(self.names)
        start = f"{condition}start" if condition else "Start"
        which = _listed(names) or "the nodes"
        if site.platform is Platform.KUBERNETES:
            return "Find out what keeps a node's pod from running:", get_pods(site)
        if site.platform is Platform.LOCAL:
            return f"{start} {which}:", START_ALL
        commands = [command for name in names if (command := start_over_ssh(site, name, enable=self.first))]
        if names and len(commands) == len(names):
            return f"{start} {which}:", *commands
        if example := next((name for name in names if _host_of(site, name)), None):
            where = _listed([f"{name} on {site.hosts.get(name, 'its host')}" for name in names])
            words = f"{start} {where}. For example, run on {site.hosts[example]}:"
            return words, systemctl_start(example, enable=self.first)
        return (f"{start} the service or container of {which}.",)


@dataclass(frozen=True, eq=False)
class RestoreNode(Remedy):
    """Bring back a node that is down while the others serve."""

    site: Site
    name: str

    def words(self) -> Prose:
        platform, name = self.site.platform, self.name
        if change := self.site.change_of(name):
            return finish_change(change)
        if platform is Platform.KUBERNETES:
            return (
                "find out with "
                + get_pods(self.site)
                + f" why {name} does not start; "
                + ReplaceIfGone(platform, name)
            )
        if platform is Platform.LOCAL:
            start = cmd.NODE_START(node=name, detach=True)
            return f"start {name} with " + start + "; if its process hangs, end that first"
        replace = "; if its host is gone for good, run " + cmd.NODE_REPLACE(node=name, host="HOST")
        cases = [f"; if {case} " + command for case, command in after_start(self.site, name).items()]
        otherwise = joined("", cases) if cases else "; read its log if it exits, and restart it if it hangs"
        return self.start + ", or check its network if it runs" + otherwise + replace

    @property
    def start(self) -> Prose:
        """The first step, for a node on another host."""
        if command := start_over_ssh(self.site, self.name):
            return f"start {self.name} with " + command
        host = _host_of(self.site, self.name)
        return f"start the service or container of {self.name}" + (host and f" on {host}")


@dataclass(frozen=True, eq=False)
class CheckLinks(Remedy):
    """Restore the network between running nodes and their peers. `addresses` are their peer addresses."""

    platform: Platform
    names: Collection[str]
    addresses: Collection[str] = ()

    def words(self) -> Prose:
        where = f" ({', '.join(self.addresses)})" if self.addresses else ""
        rules = "network policies" if self.platform is Platform.KUBERNETES else "firewalls"
        return f"check the network and the {rules} between the peer ports of {_listed(sorted(self.names))!s}{where}"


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

    def aside(self) -> Prose:
        """Return the form for a terminal, where it precedes the next step and so has no command."""
        if self.platform is Platform.KUBERNETES:
            return self.words()
        return (
            f"if the host of {self.name} is gone for good or its node exits with 12, replace the node with --form"
            " (see docs/operations/replace-a-node.md)"
        )


@dataclass(frozen=True, eq=False)
class RestartInTurn(Remedy):
    """Restart every node, one at a time."""

    site: Site

    def words(self) -> Prose:
        if self.site.platform is Platform.KUBERNETES:
            pod = self.site.pod
            nodes = f"statefulset/{pod.name.rpartition('-')[0]}"
            return "run " + kubectl(pod.namespace, "rollout", "restart", nodes) + f" (see {KUBERNETES_PAGE})"
        if self.site.platform is Platform.LOCAL:
            return "run " + cmd.NODE_RESTART(rolling=True)
        restart = cmd.NODE_RESTART(rolling=True, supervised=True)
        return "run " + restart + " (without a supervisor, see docs/operations/restart-and-upgrade.md)"


@dataclass(frozen=True, eq=False)
class StartNewDomain(Remedy):
    """Apply a setting that a domain keeps through any number of restarts."""

    platform: Platform

    def words(self) -> Prose:
        stop = "run " + cmd.NODE_STOP(all=True, no_resume=True) + ", which discards all locks, and "
        if self.platform is Platform.LOCAL:
            return stop + "then " + cmd.NODE_START(all=True)
        if self.platform is Platform.KUBERNETES:
            return stop + "follow " + cmd.STATUS + " while the pods start again"
        return stop + "start the nodes again as " + cmd.STATUS + " then advises"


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
