"""Simulated hosts whose supervisor restarts the nodes, for the real `config set` and `node restart`."""

import contextlib
import itertools
import json
import re
import shlex
from types import SimpleNamespace
from unittest import mock

import msgspec

from tests.operate.membership.site import Host, Site
from tests.server.node.fake_shell import OWNER
from ticketing.common.units import MS, SECOND
from ticketing.operate.api_client.errors import AdminError
from ticketing.operate.config.directory.create import plan_cluster, write_cluster
from ticketing.operate.config.load import load_node
from ticketing.protocol import frames
from ticketing.protocol.handshake import ClientHandshake
from ticketing.server.admin.messages import error_response
from ticketing.server.node.errors import CannotError
from ticketing.server.node.membership.rejoin import START_AGAIN
from ticketing.server.shell import chrony
from ticketing.server.shell.settings import changed_keys

HOSTS = ("a", "b", "c")


class SupervisedHost(Host):
    """Adds what the node's process does with its settings, apart from listeners, logs and the history."""

    def start(self):
        self.started_with = self.on_file = load_node(self.directory).settings
        node = super().start()
        if self.started_with.chronyc:
            verdict = chrony.Checker(self.started_with.chronyc, 1).check()
            self.call(lambda: node.clock_source(**verdict._asdict()))
        return node

    def reload(self):
        super().reload()
        self.on_file = load_node(self.directory).settings

    def stop(self, status, reason):
        super().stop(status, reason)
        if status == START_AGAIN:
            self.world.after(200 * MS, self.boot)


class SupervisedSite(Site):
    _numbers = itertools.count()

    def start_all(self, election_s=0):
        for host in self.hosts.values():
            host.boot()
        # After a discarded state, the nodes wait for a leader and then for the old leases.
        self.world.until(self.leader, (150 + election_s) * SECOND)
        self.world.run(2 * SECOND)

    def stop_all(self):
        for host in self.running():
            host.stop_service()
        self.world.until(lambda: not self.running())

    def leader(self):
        return next((host for host in self.running() if host.up.lead and host.up.lead.serving), None)

    def connect(self, host):
        client = host.connect()
        client.handshake = ClientHandshake(host.settings.client_tokens[0])
        self.world.until(lambda: client.ready or client.closed)
        return client

    def acquire(self, key=None, lease_s=1):
        """Try to take a lock, and return the opcode of the reply."""
        number, client = next(self._numbers), self.connect(self.leader())
        client.send(frames.encode_q(0, lease_s, OWNER + number, key or b"%d" % number))
        self.world.run(300 * MS)
        client.close()
        return client.opcodes()

    def holds(self, key):
        return self.leader().up.state.table.held.get(key) is not None

    def told(self, *words):
        """Run a command, and return its exit code and its output."""
        code = self.run(" ".join(words))
        print("$ ticketing", *words, f"\n{self.output.getvalue()}[exit {code}]")
        return code, self.output.getvalue()

    def follow(self, advice):
        """Run the commands in a text, and return the result of the last one."""
        result = 0, ""
        for line in re.findall(r"`ticketing ((?:config|node) [^`]+)`", advice):
            assert result[0] == 0
            if line.startswith("node stop --all"):
                result = self.told(*shlex.split(line), "--yes")
                self.start_all()
            else:
                result = self.told(*shlex.split(line))
        return result

    async def _call(self, address, method, path, body=None):
        host = next((host for host in self.running() if host.spec.admin == address), None)
        if host is None or path.startswith(("/v1/status", "/v1/reload", "/v1/members")):
            value = await super()._call(address, method, path, body)
            if host is not None and path == "/v1/status":
                fixed = host.started_with.fixed
                value["process"] |= {
                    "settings": fixed,
                    "restart_needed": changed_keys(fixed, host.on_file.fixed),
                }
            return value
        try:
            return self._operate(host, path, body) or {}
        except CannotError as refusal:
            error = json.loads(error_response(refusal).body)["error"]
            raise AdminError(error["code"], error["message"], error["hint"], error.get("leader")) from None
        finally:
            host.end_iteration()

    def _operate(self, host, path, body):
        operations, decisions = host.up.operations, []
        if path.startswith("/v1/can-stop"):
            return operations.can_stop(path.partition("=")[2])
        if path == "/v1/transfer":
            return operations.transfer(body["to"])
        if path != "/v1/leave":
            raise AdminError("not_found", path)
        discard = not body.get("resume", True)
        if body.get("force"):
            return operations.stop_at_once(None, discard=discard)
        options = {key: body.get(key, False) for key in ("again", "may_halt")}
        operations.leave(None, lambda *decision: decisions.append(decision), discard=discard, **options)
        host.end_iteration()
        self.world.until(lambda: decisions)
        if not decisions[0][0]:
            raise AdminError("no_leave", decisions[0][1])
        return None


@contextlib.contextmanager
def serving(directory, prepare=lambda root: None):
    """Yield a site with three nodes that serve. `prepare` may edit the cluster directory before the first push."""
    site = SupervisedSite(directory)
    plan = plan_cluster(nodes=3, hosts=HOSTS, tls=True, now_ms=1)
    write_cluster(msgspec.structs.replace(plan, ssh_user="root", auto_recover=True), site.root)
    prepare(site.root)
    clock = SimpleNamespace(sleep=site._sleep, monotonic=lambda: site.world.now_ns / SECOND)
    with (
        site.installed(),
        mock.patch("ticketing.operate.polling.time", clock),
        mock.patch(
            "ticketing.operate.config.node_settings.load_node", load_node
        ),  # The site's cache takes no draft.
        mock.patch("ticketing.operate.settings.load_node", load_node),
    ):
        assert site.run("config push") == 0
        for number, name in enumerate(HOSTS, 1):
            site.hosts[name] = SupervisedHost(site, name, site.remote / name / f"node-{number}")
        site.start_all()
        yield site
