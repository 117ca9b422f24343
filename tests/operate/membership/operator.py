"""An operator who knows which hosts are dead, and otherwise only does what the commands print.

The manual adds three things. A node that does not answer is started, or else replaced. A lost cluster directory is
rebuilt from the hosts. A restored backup is brought up to date with `config push`.
"""

import re
import shutil
from pathlib import Path

from ticketing.common.inputs.client_file import read_admin_file
from ticketing.common.units import SECOND
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.diagnostics.checks import unfinished_operations

PATIENCE_NS = 6 * SECOND
"""The operator presses Ctrl-C after this long without a new line, unless the last one names a longer wait."""
SILENCE_NS = 5 * SECOND
COMMANDS_MAX = 16
INTERRUPTED = 130


class Violation(BaseException):
    """The property does not hold. No command may catch this."""


class Operator:
    def __init__(self, site, *, ssh):
        self.site, self.ssh = site, ssh
        self.todo: list[str] = []
        """The commands that the operator means to run, the next one first."""
        self.transcript: list[str] = []
        self.on_exit = lambda command, code, text: None
        self.after_interrupt = []
        """What happens to the operator once the running command has ended."""
        self._spare = (f"spare{number}" for number in range(1, 100))
        self._read, self._heard_ns = 0, 0
        self._rebuild = "config rebuild" + " --ssh-user root" * ssh
        self._tried = set()
        self.restored = False
        """Whether a backup of the cluster directory is still to be pushed. That comes last, to keep the case hard."""
        site.on_pause = self._watch

    def spare_host(self):
        return next(self._spare)

    # --- while a command runs

    def run(self, command):
        site = self.site
        self._read, self._heard_ns = 0, site.world.now_ns
        self.transcript.append(f"$ ticketing {command}")
        code = site.run(command)
        site.interrupted, text = False, site.output.getvalue()
        self.transcript.append(f"{text.replace(str(site.root), '.')}[exit {code}]")
        if "--debug shows a traceback" in text:
            raise Violation("a command crashed")
        self.on_exit(command, code, text)
        self._start_new_nodes()
        return code, text

    def _watch(self):
        site = self.site
        text = site.output.getvalue()
        if len(text) > self._read:
            self._heard_ns = site.world.now_ns
            self._start_new_nodes()
        quiet_ns, recent = site.world.now_ns - self._heard_ns, "".join(text.splitlines()[-3:])
        if quiet_ns > SILENCE_NS and not re.search("waiting|does not respond|Run `|proposing", recent):
            raise Violation(f"a command waits silently after: {text}")
        if quiet_ns > (40 * SECOND if re.search("30 s|for a leader", recent) else PATIENCE_NS):
            site.interrupted = True

    def _start_new_nodes(self):
        text = self.site.output.getvalue()
        unread, self._read = text[self._read :], len(text)
        for name in re.findall(r"^stop the old node.*node stop (\S+)", unread, re.MULTILINE):
            self.site.hosts[self._host_of()[name]].kill()
        for directory, host in re.findall(r"^copy (\S+) to (\S+) and run there", unread, re.MULTILINE):
            if Path(directory).exists():
                self.site.copy(Path(directory), host)
                self.site.point(f"copy to {host}")
                self.site.boot(host)
        for host in re.findall(r"^start \S+ on (\S+): ssh \S+ systemctl", unread, re.MULTILINE):
            self.site.boot(host)

    # --- between commands

    def step(self):
        """Run one command, and decide what to do about its output. Return False if nothing is left to do."""
        if self.after_interrupt:
            self.site.interrupted = False
            self.after_interrupt.pop(0)()
            return True
        if not self.todo:
            return self._check_health()
        command = self.todo[0]
        if command.startswith("config push") and not self.ssh:
            self._push_by_hand()
            self.todo.pop(0)
            return True
        code, text = self.run(command)
        if code == 0:
            self.todo.pop(0)
        elif not self.after_interrupt:
            self.todo[:1] = self._remedy(command, text) or ([command] if code == INTERRUPTED else [])
        return True

    def _check_health(self):
        self.site.world.until(lambda: not any(host.rebooting for host in self.site.running()))
        self.site.world.run(SECOND)
        code, text = self.run("status --check")
        unfinished = " ".join(str(finding) for finding in unfinished_operations(self.site.root))
        if code == 0 and not unfinished and "outdated node list" not in text:
            self.todo, self.restored = ["config push"] * self.restored, False
            return bool(self.todo)
        self.transcript += [f"doctor: {unfinished}"] * bool(unfinished)
        resume = [
            f"{words} --yes"
            for words in re.findall(r"`ticketing (resize|node replace --node \S+)`", unfinished)
        ]
        self.todo = resume or self._remedy("", text)
        if not self.todo:
            self.site.world.run(3 * SECOND)
        return True

    def _remedy(self, command, text):
        """Follow the first hint whose condition holds. Return the commands to run next."""
        again = [command] * bool(command)
        if (
            re.search(
                r"start the (service|missing)|systemctl start|start it|to start;|does not answer|Start node-",
                text,
            )
            and self._start_stopped()
        ):
            return again
        if addresses := re.search(r"copy the node directories from the hosts at (.*), without", text):
            self._fetch([address.partition(":")[0] for address in addresses[1].split(", ")])
            return again
        if (target := re.search(r"root@(\S+):\S+ already holds", text)) and "intact" not in text:
            return [command.replace(f"--host {target[1]}", f"--host {self.spare_host()}")]
        unreachable = re.search(r"error: cannot push to root@(\w+):", text)
        if (
            unreachable
            and "new host is unusable" not in text
            and (option := f"--host {unreachable[1]}") in command
        ):
            return [command.replace(option, f"--host {self.spare_host()}")]
        for pattern, holds, commands in self._hints(command):
            for match in reversed(list(re.finditer(pattern, text))):
                if holds(match):
                    return [match.expand(each).replace("HOST", self._host_for(each)) for each in commands]
        return []

    def _host_for(self, command):
        return self.spare_host() if "HOST" in command else ""

    def _hints(self, command):
        """Return each known hint: its text, its condition, and the commands that follow from it."""
        again = [command] * bool(command)

        def always(_):
            return True

        def is_gone(match):
            return self._is_gone(match["node"])

        def new_host_is_dead(_):
            return not self.site.dead.isdisjoint(self._new_hosts())

        elsewhere = (
            re.sub(r" --host \S+", "", command) + " --host HOST"
            if self._has_no_new_host(command)
            else command
        )
        replace = r"node replace --node \g<node> --host HOST --yes"
        return [
            (r"host of (?P<node>\S+) is gone for good, add --form", is_gone, [f"{elsewhere} --form"]),
            (
                r"`ticketing node replace --node (?P<node>\S+) --host HOST --form`",
                is_gone,
                [f"{replace} --form"],
            ),
            (
                r"unusable, run `ticketing node replace --node (?P<node>\S+) --host",
                new_host_is_dead,
                [replace],
            ),
            (r"unusable, cancel with `ticketing resize --undo`", new_host_is_dead, ["resize --undo"]),
            (r"(?P<node>\S+) does not respond; start it, or cancel with `ticketing (.*?)`", is_gone, [r"\2"]),
            (r"does not start, run `ticketing (.*?)` and begin again", always, [r"\1", *again]),
            (r"`ticketing form --first` ends the wait", always, ["form --first --yes", *again]),
            (r"in 30 seconds|in a few seconds", lambda _: self._wait_once(), again),
            (r"run `ticketing form`", lambda _: not self._silent(), ["form --yes", *again]),
            (r"run `ticketing form`", always, ["form --yes"]),
            (r"hint: (?:finish|resume) (?:it|the resize) with `ticketing (.*?)`", always, [r"\1 --yes"]),
            (r"hint: .*cancel (?:it )?with `ticketing (.*?)`", always, [r"\1"]),
            (r"hint: to begin again, run `ticketing (.*?)`", always, []),
            (r"`ticketing config pull`", lambda _: self.ssh, ["config pull --yes", *again]),
            (
                r"outdated node list|may be out of date|only `ticketing resize` changes it",
                lambda _: self._once("push"),
                ["config push"],
            ),
            (r"run `ticketing config rebuild`", always, [self._rebuild, *again]),
            (r"hint: run `ticketing config push`", always, ["config push", *again]),
            (r"(?P<node>node-\d) does not answer", is_gone, [replace]),
            (r"only `ticketing resize` changes it", always, ["resize"]),
            (r"outdated node list", always, ["config push"]),
        ]

    def _once(self, what):
        """Return True unless the operator has just done this."""
        self._tried ^= {what}
        return what in self._tried

    def _wait_once(self):
        if first := self._once("wait"):
            self.site.world.run(4 * SECOND)
        return first

    def _host_of(self):
        return {
            name: address.partition(":")[0]
            for name, address in read_admin_file(self.site.root / "admin.toml").nodes
        }

    def _silent(self):
        return set(self._host_of().values()) - {host.name for host in self.site.running()}

    def _is_gone(self, name):
        return self._host_of().get(name) in self._silent()

    def _new_hosts(self):
        operations = ClusterDirectory(self.site.root).operations
        specs = [
            *(operations.resize.add if operations.resize else ()),
            *(p.spec for p in operations.replacements.values()),
        ]
        return {spec.client.partition(":")[0] for spec in specs if spec} or {"d"}

    def _has_no_new_host(self, command):
        named = re.findall(r"--host (\S+)", command) or (
            self._new_hosts() if ClusterDirectory(self.site.root).operations.replacements else ()
        )
        return not set(named) - self.site.dead

    def _start_stopped(self):
        """Start the service of each stopped node. Return whether that changed anything."""
        stopped = self._silent() - self.site.dead
        for name in stopped:
            self.site.boot(name)
        self.site.world.run(3 * SECOND * bool(stopped))
        self.site.world.until(lambda: not any(host.up.local.retirement for host in self.site.running()))
        self.transcript += [f"(starts {', '.join(sorted(stopped))})"] * bool(stopped)
        # A node that an event has stopped meanwhile is not gone.
        return bool(stopped - self._silent()) or any(
            self.site.hosts[name].saved for name in stopped & self.site.hosts.keys()
        )

    def _push_by_hand(self):
        self.transcript.append("(copies the nodes' files to their hosts)")
        self.run("config push")  # It has no SSH targets, but it adopts the newest list.
        for name, host in self._host_of().items():
            self.site.copy(self.site.root / name, host)
            if host in self.site.hosts and self.site.hosts[host].node is not None:
                self.site.hosts[host].call(self.site.hosts[host].reload)

    # --- a lost cluster directory

    def rebuild(self, ca_key):
        """Fetch the files from the hosts. Where two hosts have the same node, a running one wins."""
        site = self.site
        (site.root / "ca").mkdir(parents=True)
        (site.root / "ca/ca.key").write_bytes(ca_key)
        (site.root / "ca/ca.key").chmod(0o600)
        self._fetch(sorted(site.hosts.keys() - site.dead, key=lambda name: site.hosts[name].node is not None))
        self.todo[:0] = [self._rebuild]

    def _fetch(self, hosts):
        for name in hosts:
            for directory in self.site.remote.glob(f"{name}/*"):
                copy = self.site.root / directory.name
                shutil.copytree(directory, copy, dirs_exist_ok=True, ignore=shutil.ignore_patterns("state"))
