"""Exit code 0 means done. Each command has a row in which it cannot do all of its work, and must say so.

Give a new command a row for each way in which it can do a part. If there is none, give it one in which it fails whole.
"""

import io
import sys
import threading
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.cli.fake_broker import TOKEN, fake_broker
from tests.cli.inspect.forming import waiting
from tests.cli.scenarios import Setup
from tests.deploy.generate import init, pod_hosts
from tests.operate.credentials.hosts import Hosts
from tests.support.fake_admin import error, lock, node_status
from ticketing.client import TicketError
from ticketing.operate.console.errors import CommandFailed, ExitCode
from ticketing.protocol.reports.models import PAGE_MAX
from tools.cli_reference import contexts


class Row(NamedTuple):
    line: str
    obstacle: object
    """Gets a `Setup`. It may return values for the fields in `line`."""
    code: int
    says: str = ""
    """A part of the output."""


def nothing(_):
    pass


def both(*obstacles):
    return lambda s: [obstacle(s) for obstacle in obstacles][-1]


def answers(path, reply, method="GET"):
    return lambda s: s.admin.on(method, path, reply)


def fails(path, method="GET"):
    return answers(path, error(500, "internal", "out of sorts"), method)


def node_is_down(s):
    s.admin.stop("node-3")


def no_leader(s):
    s.admin.statuses(*(node_status(number, leads=0) for number in (1, 2, 3)))


def node_is_silent(path, method="GET"):
    """From this request on, node-3 drops each connection. The others stop when they are asked to."""

    def prepare(s):
        def drop(_):
            s.admin.on("GET", "/v1/status", drop, "node-3")
            raise SystemExit  # This ends the request's thread without a response.

        s.patch.setattr("ticketing.cli.commands.node.stop.wait_until_gone", lambda *_: None)
        s.patch.setattr("ticketing.cli.commands.node.stop.SILENCE_S", 0)
        s.patch.setattr(threading, "excepthook", lambda _: None)
        s.admin.on("POST", "/v1/leave", {"stopping": True})
        s.admin.on(method, path, drop, "node-3")

    return prepare


def paused(key, *, prefix=False):
    def prepare(s):
        for method in ("GET", "POST"):
            s.admin.on(method, "/v1/controls", {"pauses": [{"key": key, "prefix": prefix, "reason": "r"}]})

    return prepare


def history(gap=None, events=0):
    def prepare(s):
        gaps = [{"from_ms": 0, "to_ms": 1 << 50, "why": gap}] if gap else []
        ends = [
            {"what": "expired", "key": "k", "token": str(n + 1), "time_ms": 1 << 49} for n in range(events)
        ]
        s.admin.on("GET", "/v1/history", {"events": ends, "since_ms": 1, "gaps": gaps})
        s.admin.on("GET", "/v1/history/grants", {"grants": [], "since_ms": 1, "gaps": gaps})
        s.admin.on("GET", "/v1/history/usage", {"uses": [], "since_ms": 1, "gaps": gaps})
        s.admin.on("GET", "/v1/history/gave-up", {"events": []})
        s.admin.on("GET", "/v1/history/events", {"events": []})
        s.admin.on("GET", "/v1/events", {"events": []})

    return prepare


def broker(answer, *, ready=True):
    return lambda s: fake_broker(s, answer, ready=ready)


def output_is_unwritable(s):
    s.patch.setattr(sys, "stdout", io.TextIOWrapper(io.BufferedReader(io.BytesIO())))


def path_is_taken(_):
    Path("taken").write_text("mine")


def contexts_are_unreadable(s):
    (s.folder / "config/ticketing/contexts.toml").mkdir(parents=True)
    s.patch.setenv("XDG_CONFIG_HOME", str(s.folder / "config"))


def directory(hosts=("a.example", "b.example", "c.example")):
    def prepare(s):
        path_is_taken(s)
        return {"dir": init(s.folder / "new", hosts)}

    return prepare


def nodes_do_not_start(module):
    def refuse(*_, **__):
        raise CommandFailed("the port is in use")

    return lambda s: s.patch.setattr(module, refuse)


def cluster(*earlier, mode="ssh", **troubles):
    """A simulated cluster after the `earlier` commands. A trouble is a set of `Hosts`, with its member."""

    def prepare(s):
        hosts, result = Hosts(s.folder, s.patch, mode), {}
        for line in earlier:
            result = hosts.run(line)
        for name, member in troubles.items():
            getattr(hosts, name).add(member)
        return result

    return prepare


def upgraded_cluster(s):
    """Its nodes run from files that the command cannot reach."""
    hosts = Hosts(s.folder, s.patch, "manual")
    status = hosts.leader.status
    versions = {"cluster_version": 1, "configured_cluster_version": 1, "supported_cluster_version": 3}
    hosts.leader.status = lambda name: status(name) | versions


HELD = answers("/v1/locks", {"locks": [lock("k")], "next": None})
STALE = answers("/v1/locks", {"locks": [lock("k", waiting=None)], "stale": True})
MORE = answers("/v1/clients", {"clients": [], "more": True})
NO_RELOAD = {"reload_fails": "node-2"}
NO_SSH = {"ssh_down": "b.example"}
NEW_CA = "cert add-ca"

ROWS = [
    # Getting started
    Row("demo", nodes_do_not_start("ticketing.cli.commands.demo.DevCluster"), 1, "in use"),
    Row("dev", nodes_do_not_start("ticketing.cli.commands.dev.DevCluster"), 1, "in use"),
    Row("init --dir taken", path_is_taken, 2, "already exists"),
    Row("completion bash", output_is_unwritable, 1, "cannot write"),
    Row("version", output_is_unwritable, 1, "cannot write"),
    # Locks
    Row("acquire k", broker(TicketError("indeterminate", "details")), 5),
    Row(f"extend k {TOKEN}", broker(None, ready=False), 7),
    Row(f"release k {TOKEN}", broker(False), 10),
    Row("run k -- true", broker(TicketError("busy", "details")), 4),
    Row("locks list", both(no_leader, STALE), 7, "may be stale"),
    Row("locks list --json", both(no_leader, STALE), 7, '"stale": true'),
    Row("locks show k", fails("/v1/locks/k"), 1, "out of sorts"),
    Row("locks history --export csv", history("not_recorded"), 9, "1 gap"),
    Row("locks history --export csv", both(history("sampled"), node_is_down), 7, "only node-3"),
    Row(
        "locks history --export csv --since 1h",
        both(history(), answers("/v1/history/grants", {"since_ms": 1 << 42})),
        9,
        "begins at",
    ),
    Row("locks stats", history("not_recorded"), 9, "1 gap"),
    Row("locks stats -o csv", both(history("sampled"), node_is_down), 7, "only node-3"),
    Row("locks history --since 1h", history("not_recorded"), 9, "1 gap"),
    Row("locks history --since 1h", history(events=PAGE_MAX), 9, "at most 1,000"),
    Row("locks history --note n", history("not_searched"), 9, "ran out of time"),
    Row(
        "locks revoke --holder shop --reason r --yes",
        both(HELD, MORE, fails("/v1/locks/k/revoke", "POST")),
        1,
        "revoked 0 of 1",
    ),
    Row("locks pause k --reason r", fails("/v1/controls", "POST"), 1, "out of sorts"),
    Row("locks pause k --reason r --wait --timeout 0", both(HELD, paused("k")), 3, "still held"),
    Row("locks pause k --reason r --wait", both(HELD, paused("j")), 1, "has ended"),
    Row("locks resume k/1", paused("k/", prefix=True), 9, "still paused"),
    Row("pool list", fails("/v1/controls"), 1, "out of sorts"),
    *(
        Row(f"pool {words}", fails("/v1/controls", "POST"), 1, "out of sorts")
        for words in ("set k --limit 2", "disable k 0 --reason r", "enable k 0", "remove k")
    ),
    # Inspecting
    Row("status", no_leader, 7),
    Row("status --check", node_is_down, 9, "node-3"),
    Row("top --once", fails("/v1/locks"), 9, "out of sorts"),
    Row("clients", MORE, 9, "incomplete"),
    Row("events --since 1h", both(history(), node_is_down), 7, "events of node-3"),
    Row("events --since 1h", history(events=PAGE_MAX), 9, "newest 1,000"),
    Row("doctor", nothing, 9),
    Row("support-bundle --out taken", path_is_taken, 1, "cannot create"),
    Row("clock --check", node_is_down, 9, "node-3"),
    Row("bench", broker(None, ready=False), 7),
    # Nodes
    Row(
        "node start --config {dir}/node-1",
        both(nodes_do_not_start("ticketing.operate.local.in_process.run_node"), directory()),
        1,
        "in use",
    ),
    Row("node list", fails("/v1/members"), 9, "out of sorts"),
    Row("node stop --all --yes", node_is_silent("/v1/status"), 9, "may still be running"),
    Row("node stop --all --yes", node_is_silent("/v1/leave", "POST"), 9, "may still be running"),
    Row("node can-stop 2", answers("/v1/can-stop", {"can_stop": False, "reason": "why"}), 9, "why"),
    Row("node transfer-leader", fails("/v1/transfer", "POST"), 1, "out of sorts"),
    Row("node restart --rolling", node_is_down, 9, "node-3"),
    Row("node replace --node 2 --undo", cluster(mode="local"), 1),
    Row("resize --nodes 5 --yes", cluster(), 2, "--host"),
    Row("form --yes", lambda s: s.admin.statuses(waiting(1), waiting(2), None), 7, "needs every node"),
    Row("gateway --listen 127.0.0.1:0 --config nowhere", nothing, 2, "nowhere"),
    # Files on this machine
    Row("context add prod .", contexts_are_unreadable, 2),
    Row("context list", contexts_are_unreadable, 2),
    Row("context use prod", nothing, 2, "prod"),
    Row("context remove prod", nothing, 2, "prod"),
    Row("deploy systemd --dir {dir} --out taken", directory(), 2, "cannot write"),
    Row("deploy compose --dir {dir} --out taken", directory(), 2, "cannot write"),
    Row("deploy kubernetes --dir {dir} --image i --out taken", directory(pod_hosts()), 2, "cannot write"),
    Row("deploy monitoring --dir {dir} --out taken", directory(), 2, "cannot write"),
    Row("deploy admin-pod", nothing, 2),
    Row("deploy pre-stop 1", nothing, 2, "only in a pod"),
    # Configuration and credentials
    Row("config check nowhere", nothing, 2),
    Row("config show nowhere", nothing, 2),
    Row("config set limits.keys 5000", cluster(**NO_SSH), 1, "cannot push"),
    Row("config unset limits.keys", cluster("config set limits.keys 5000", **NO_SSH), 1, "cannot push"),
    Row("config push", cluster(**NO_RELOAD), 9),
    Row("config set limits.keys 5000", cluster(mode="manual"), 9, "--files-only"),
    Row("config set history.enabled false", cluster(), 2, "add --yes"),
    Row("finish-upgrade --yes", upgraded_cluster, 9, "copy the node.toml of node-1, node-2 and node-3"),
    Row("config pull --yes", cluster(**NO_SSH), 9, "did not read the files"),
    Row("config add-id --dir nowhere", nothing, 2),
    Row("config rebuild --dir nowhere", nothing, 2),
    Row("token rotate", cluster(**NO_RELOAD), 9),
    Row("token list --dir nowhere", nothing, 2),
    Row("token add", cluster(**NO_RELOAD), 1),
    Row("token update --name shop --prefix b/", cluster("token add --name shop --prefix a/", **NO_RELOAD), 1),
    Row("token export --name nobody", cluster(), 2),
    Row("token use {fingerprint}", cluster("token add --files-only", mode="manual"), 9),
    Row("token remove --old --yes", cluster("token add", mode="local", **NO_RELOAD), 1),
    Row("token tidy", cluster("token add --name shop", "token remove shop --yes --files-only", **NO_SSH), 9),
    Row("token add --name shop", cluster(mode="manual"), 9, "--files-only"),
    Row("token remove shop --yes", cluster("token add --name shop", **NO_SSH), 9, "has not confirmed"),
    Row("token rotate --finish", cluster("token rotate --kind admin"), 10, "--kind admin"),
    Row("cert rotate --finish", cluster("cert rotate --ca"), 10, "--ca"),
    Row("cert remove-ca --yes", cluster(NEW_CA, "cert use-ca --yes", **NO_SSH), 9, "has not confirmed"),
    Row("cert rotate", cluster(**NO_RELOAD), 9),
    Row("cert show --check --days 9999", cluster(), 9),
    Row("cert renew", cluster(mode="local", **NO_RELOAD), 1),
    Row("cert add-ca", cluster(mode="local", **NO_RELOAD), 1),
    Row("cert use-ca --yes", cluster(NEW_CA, mode="local", **NO_RELOAD), 1),
    Row("cert remove-ca --yes", cluster(NEW_CA, "cert use-ca --yes", mode="local", **NO_RELOAD), 1),
    Row("cert use-external", cluster(**NO_RELOAD), 1),
    Row("cert check --host a.example nowhere.pem", cluster(), 2),
]


@pytest.mark.parametrize("row", ROWS, ids=lambda row: row.line)
def test_command_that_is_not_done_fails(fake_admin, run_cli, tmp_path, monkeypatch, row):
    values = row.obstacle(Setup(fake_admin, tmp_path, monkeypatch)) or {}
    code, out, err = run_cli(*row.line.format_map(values).split())
    assert code == row.code != ExitCode.DONE, (out, err)
    assert (row.says in out + err, "error: unexpected" in err) == (True, False), (out, err)


def test_every_command_has_a_row():
    def names(context):
        group = context.command
        # A hidden command is not listed, but its group has it.
        return {*group.list_commands(context), *getattr(group, "commands", ())}

    groups = [each for each in contexts() if hasattr(each.command, "list_commands")]
    commands = {f"{each.command_path} {name}" for each in groups for name in names(each)}
    commands -= {each.command_path for each in groups}
    lines = [f"ticketing {row.line} " for row in ROWS]
    assert "ticketing locks history" in commands
    assert [each for each in commands if not any(line.startswith(f"{each} ") for line in lines)] == []
