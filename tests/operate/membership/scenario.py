"""One run: a procedure, up to two events at chosen points, an operator who follows the hints, and the checks."""

import functools
import itertools
import os
import re
import shutil
from pathlib import Path
from typing import NamedTuple

import msgspec

from tests.operate.membership.operator import COMMANDS_MAX, Operator, Violation
from tests.operate.membership.site import Site
from ticketing.common.inputs.client_file import read_admin_file, read_client_file
from ticketing.common.units import SECOND
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.config.directory.create import plan_cluster, write_cluster
from ticketing.operate.config.load import load_node
from ticketing.operate.config.replacement import unfinished_changes, unfinished_replacements
from ticketing.server.node.settings import NODES

EVENTS_MAX = 2
STRAY_EXIT_S = 10
MOVE = "node replace --node 2 --host d --yes"
GROW = "resize --nodes 5 --host d --host e --yes"


class Procedure(NamedTuple):
    commands: tuple[str, ...]
    hosts: str = "abc"
    before: str = ""
    """What has happened to host b: `dead`, `wiped`, `dead in a power cut`, or `dead after a clean stop`."""
    then: tuple[str, ...] = ()
    """The events that have followed."""
    ssh: bool = True
    auto_recover: bool = False


PROCEDURES = {
    "replace": Procedure((MOVE,), before="dead"),
    "move": Procedure(("node replace --node 1 --host d --yes",), auto_recover=True),
    "in-place": Procedure(("node replace --node 2 --yes",), before="wiped"),
    "by-hand": Procedure((MOVE,), before="dead", ssh=False),
    "form": Procedure((f"{MOVE} --form",), before="dead in a power cut"),
    "form-by-hand": Procedure((f"{MOVE} --form",), before="dead in a power cut", ssh=False),
    "form-stopped": Procedure((f"{MOVE} --form",), before="dead", then=("stop-c",)),
    "form-resumed": Procedure(
        (f"{MOVE} --form",), before="dead after a clean stop", then=("stop-a", "power-cut")
    ),
    "grow": Procedure((GROW,)),
    "grow-by-hand": Procedure((GROW,), ssh=False, auto_recover=True),
    "shrink": Procedure(("resize --nodes 3 --remove 1 --remove 5 --yes",), hosts="abcfg", auto_recover=True),
    "undo-replace": Procedure((f"{MOVE} --no-wait", "node replace --node 2 --undo"), auto_recover=True),
    "undo-grow": Procedure((f"{GROW} --no-wait", "resize --undo")),
}


class Point(NamedTuple):
    """A moment at which an event can happen."""

    state: int
    events: tuple[str, ...]


class Known(BaseException):
    """The run has reached a state from which another run has already reached a healthy cluster."""


@functools.cache
def _plan(procedure):
    cluster = plan_cluster(nodes=len(procedure.hosts), hosts=tuple(procedure.hosts), tls=True, now_ms=1)
    return msgspec.structs.replace(
        cluster, ssh_user="root" * procedure.ssh, auto_recover=procedure.auto_recover
    )


class Scenario:
    """`schedule` holds the number or label of each point at which an event happens, and that event."""

    def __init__(self, name, schedule, directory):
        self.name, self.procedure, self.schedule = name, PROCEDURES[name], list(schedule)
        self.site = Site(directory)
        self.operator = Operator(self.site, ssh=self.procedure.ssh)
        self.points: list[Point] = []
        self.checkpoints: list[int] = []
        """The states between the operator's commands, after the last event."""
        self._backup = directory / "backup"
        self._cancelled, self._voted, self._prepared = set(), set(), set()
        self._processes = {}
        self._branches = len(schedule) < EVENTS_MAX
        events = " ".join(event for _, event in schedule)
        self._may_forget_resize = "power-cut" in events and "-directory" in events
        """A power cut ends the leader's plan, and the cluster directory has the only other record of it."""
        happenings = " ".join((self.procedure.before, *self.procedure.then, events))
        self._keeps_domain = not re.search("power.cut|new-host-dies", happenings)
        """No majority crashes, so the locks must survive."""
        self._first_domain = None

    def run(self, verified=frozenset()):
        """Raise `Violation` unless the property holds. Stop early at a state in `verified`."""
        with self.site.installed():
            self._set_up()
            self.site.on_point, self.operator.on_exit = self._point, self._check_report
            self.operator.todo = list(self.procedure.commands)
            self._point("the start")
            self._recover(verified)
            self.site.on_point = lambda label: None
            self._check_agreement()
            # Whatever has happened, no other host may disturb the cluster when it comes back.
            self._boot_strays()
            self.site.world.run(2 * SECOND)
            self._recover(verified)
            self._check_agreement()
            self._check_strays()

    def _set_up(self):
        site, procedure = self.site, self.procedure
        write_cluster(_plan(procedure), site.root)
        for number, host in enumerate(procedure.hosts, 1):
            shutil.copytree(site.root / f"node-{number}", site.remote / host / f"node-{number}")
            site.boot(host)
        site.world.until(lambda: any(host.up.lead and host.up.lead.serving for host in site.running()))
        site.world.run(SECOND)
        shutil.copytree(site.root, self._backup, ignore=shutil.ignore_patterns("state"))
        self._first_domain = site.hosts["a"].up.local.domain_id
        if procedure.before == "dead after a clean stop":
            site.hosts["b"].stop_service()
            site.world.run(SECOND)
        if procedure.before:
            site.kill("b")
        if procedure.before == "wiped":
            site.dead.clear()
            shutil.rmtree(site.hosts.pop("b").directory)
        if procedure.before == "dead in a power cut":
            self._cut_power()
        site.world.run(2 * SECOND * bool(procedure.before))
        for event in procedure.then:
            self._happen(event)
            site.world.run(3 * SECOND)

    def _recover(self, verified):
        for _ in range(COMMANDS_MAX):
            if not self.schedule and not self.operator.after_interrupt:
                if (state := self._state()) in verified:
                    raise Known
                self.checkpoints.append(state)
            if not self.operator.step():
                return
        raise Violation("the hints lead to no healthy cluster")

    # --- events

    def _point(self, label):
        self._observe_voters()
        number = len(self.points)
        while self.schedule and self.schedule[0][0] in (number, label):
            event = self.schedule.pop(0)[1]
            self.operator.transcript.append(f"*** {event}, after: {label}")
            self._happen(event)
        branches = self._branches and not self.schedule
        self.points.append(Point(self._state(), self._events()) if branches else Point(0, ()))

    def _events(self):
        site, operator = self.site, self.operator
        events = ["power-cut", *(f"power-cut-after-{h.name}" for h in site.running() if h.unwritten_list)]
        running = sorted(host.name for host in site.running())
        for size in range(1, len(running) + 1):
            for hosts in itertools.combinations(running, size):
                events += [f"{kind}-{'+'.join(hosts)}" for kind in ("stop", "reboot")]
        if "--host d" in self.procedure.commands[0] and "d" not in site.dead:
            events.append("new-host-dies")
        if any(host.node is None for host in site.hosts.values()):
            events.append("stray-boots")
        if not operator.after_interrupt:
            events += ["ctrl-c", "lost-directory", "old-directory", "undo"]
            events += ["other-host"] * ("replace" in self.procedure.commands[0])
        return tuple(events)

    def _happen(self, event):
        site, operator = self.site, self.operator
        if event.startswith("power-cut"):
            if host := site.hosts.get(event.removeprefix("power-cut-after-")):
                host.write_list()
            self._cut_power()
        elif event.startswith(("stop-", "reboot-")):
            kind, _, names = event.partition("-")
            for host in (site.hosts[name] for name in names.split("+")):
                host.stop_service() if kind == "stop" else host.reboot()
        elif event == "new-host-dies":
            site.kill("d")
        elif event == "stray-boots":
            self._boot_strays()
        else:
            site.interrupted = True
            operator.after_interrupt.append(functools.partial(self._happen_to_operator, event))

    def _happen_to_operator(self, event):
        site, operator = self.site, self.operator
        resume = re.match(r"resize|node replace --node \d", self.procedure.commands[0])[0]
        if event == "undo":
            operator.todo = [f"{resume} --undo"]
        elif event == "other-host":
            operator.todo = [f"{resume} --host {operator.spare_host()} --yes"]
        elif event != "ctrl-c":
            shutil.rmtree(site.root)
            if event == "old-directory":
                shutil.copytree(self._backup, site.root)
                operator.restored = True
            else:
                operator.rebuild((self._backup / "ca/ca.key").read_bytes())

    def _cut_power(self):
        for delay, host in enumerate(self.site.hosts.values()):
            if host.node is not None:
                host.kill()
            self.site.world.after(SECOND + delay * SECOND // 10, host.boot)

    def _boot_strays(self):
        """Bring back every host that has files, unless the operator's commands are still to use it."""
        self.site.dead.clear()
        for directory in sorted(self.site.remote.iterdir()):
            self.site.boot(directory.name)

    # --- the property

    def _observe_voters(self):
        for host in self.site.running():
            if raft := host.up.raft:
                # A process can die before it hears of its own promotion.
                self._processes[raft.me] = host.spec
                voters = raft.committed_configuration.voters
                self._voted.update(self._processes[voter] for voter in voters if voter in self._processes)
        if wrong := self._voted & self._cancelled:
            raise Violation(f"a cancelled installation has voted: {wrong}")
        serving = {h.up.local.domain_id for h in self.site.running() if h.up.lead and h.up.lead.serving}
        if len(serving) > 1:
            raise Violation("two domains serve")

    def _check_report(self, command, code, text):
        """No command reports what did not happen."""
        root = self.site.root
        if not (root / "admin.toml").exists() or not command.startswith(("node replace", "resize")):
            return
        self._observe_voters()
        nodes, before = ClusterDirectory(root).all_nodes()[0].settings.node.node_list, self._prepared
        self._prepared = {
            load_node(path).spec for path in unfinished_replacements(ClusterDirectory(root)).values()
        }
        if code == 0 and "is cancelled" in text:
            self._cancelled |= before - self._prepared
            self._observe_voters()
        if code == 0 and (replaced := re.search(r"(\S+) is replaced", text)):
            spec, hosts = nodes.find(replaced[1]), re.findall(r"--host (\S+)", command)
            if (
                not spec.generation
                or spec not in self._voted
                or hosts not in ([], [spec.client.partition(":")[0]])
            ):
                raise Violation(f"{spec} is reported as the replacement")
        size = re.search(r"cluster (?:already )?has (\d) nodes", text) if code == 0 else None
        if size and (len(nodes.nodes) != int(size[1]) or not self._voted >= set(nodes.nodes)):
            raise Violation(f"{size[0]} is reported")

    def _check_agreement(self):
        """The files, the node list and the voters agree."""
        site = self.site
        self._observe_voters()
        (leader,) = (host.up for host in site.running() if host.up.lead and host.up.lead.serving)
        if self._keeps_domain and leader.local.domain_id != self._first_domain:
            raise Violation("the locks were lost, although no majority crashed")
        nodes, cluster = leader.local.settings.node_list, ClusterDirectory(site.root)
        members = [host for host in site.running() if host.spec in nodes.nodes]
        configuration = leader.raft.committed_configuration
        for what, found, wanted in (
            (
                "voters",
                {leader.state.members.find(v).peer for v in configuration.voters},
                {s.peer for s in nodes.nodes},
            ),
            ("running nodes", {host.spec for host in members}, set(nodes.nodes)),
            ("lists in use", {host.up.local.settings.node_list for host in members}, {nodes}),
            (
                "hosts' files",
                {load_node(host.directory).settings.node.node_list for host in members},
                {nodes},
            ),
            ("local files", {node.settings.node.node_list for node in cluster.all_nodes()}, {nodes}),
            ("directories", {node.spec for node in cluster.all_nodes()}, set(nodes.nodes)),
            (
                "admin.toml",
                read_admin_file(site.root / "admin.toml").nodes,
                tuple((s.name, s.admin) for s in nodes.nodes),
            ),
            (
                "client.toml",
                set(read_client_file(site.root / "client.toml").addrs),
                {s.client for s in nodes.nodes},
            ),
            ("unfinished changes", unfinished_changes(cluster), {}),
        ):
            if found != wanted:
                raise Violation(f"{what}: {found} instead of {wanted}")

    def _check_strays(self):
        """A host that merely waits would take its node over at the next restart."""
        site = self.site
        nodes = ClusterDirectory(site.root).all_nodes()[0].settings.node.node_list

        def may_run(spec):
            # The added nodes of a forgotten resize may keep waiting. Their names are unlisted, so they displace nobody.
            unplanned = spec.name not in nodes.names and spec.generation > nodes.generation
            return spec in nodes.nodes or (unplanned and self._may_forget_resize)

        for _ in range(STRAY_EXIT_S):
            strays = [h.name for h in site.running() if not (may_run(h.spec) or h.up.local.retirement)]
            if not strays:
                return
            site.world.run(SECOND)
        raise Violation(f"the cluster has not retired the node on {', '.join(strays)}")

    def _state(self):
        """Hash what decides the rest of the run, leaving out times, terms and random ids."""
        site, operator = self.site, self.operator
        hosts = []
        for name, host in sorted(site.hosts.items()):
            node, running = host.node, None
            if node is not None:
                raft, coordinator = node.raft, node.leadership.coordinator
                running = (
                    node.local.settings.node_list,
                    raft
                    and (
                        raft.role,
                        raft.leader is None,
                        *map(len, (raft.configuration.voters, raft.configuration.learners)),
                    ),
                    raft and (raft.configuration.joint, raft.configuration_index <= raft.commit_index),
                    raft
                    and (node.state.members.plan, bool(node.state.quarantine_left_ns(site.world.now_ns))),
                    node.bootstrap.protocol.in_progress,
                    bool(node.local.resumes),
                    coordinator and tuple(coordinator.announced),
                )
            stored = (host.disk.get(NODES), "record.json" in host.disk, host.saved is not None)
            hosts.append((name, running, *stored, host.rebooting))
        files = [(path, _content(path)) for top in (site.root, site.remote) for path in _files(top)]
        plans = (
            site.clock_generation,
            operator.restored,
            *operator.todo,
            *(action.args for action in operator.after_interrupt),
        )
        return hash(
            (self.name, *hosts, *sorted(files), *sorted(site.dead), plans, frozenset(self._cancelled))
        )


def _files(top):
    for directory, children, names in os.walk(top):
        children[:] = [name for name in children if name not in ("tls", "ca", "former") and name[0] != "."]
        yield from (f"{directory}/{name}" for name in names if name != "permit.json")


def _content(path):
    if not path.endswith((".toml", "operations.json")):
        return b""
    return re.sub(rb'"digests":\[.*?\]', b"", Path(path).read_bytes())
