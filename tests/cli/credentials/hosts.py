"""Simulated hosts for the real operator commands.

Files, certificates and commands are real. The SSH transport, the node processes and the leader are simulated.
Every file write and every request that changes something is a point at which a test can kill the command.
"""

import contextlib
import functools
import io
import json
import shutil
from types import SimpleNamespace

import msgspec
from cryptography.exceptions import InvalidSignature

from ticketing.admin.client import Reply
from ticketing.admin.errors import AdminError
from ticketing.cli.credentials.reload import local_fingerprints
from ticketing.cli.diagnostics.port_probe import Probe
from ticketing.cli.errors import CommandFailed
from ticketing.cli.main import main
from ticketing.cli.remote.ssh import RemoteFiles
from ticketing.config.check import check_certificate
from ticketing.config.credentials.certificate_files import load_certificates
from ticketing.config.credentials.secret_files import KINDS, secrets_of
from ticketing.config.directory.create import plan_cluster, write_cluster
from ticketing.config.directory.journal import digest
from ticketing.config.load import load_node
from ticketing.config.replacement import read_command
from ticketing.inputs.files import _check_syntax
from ticketing.inputs.lines import find_lines
from ticketing.inputs.reader import read_toml

NODES = ("node-1", "node-2", "node-3")
INTERRUPTED = 130


def trusts(cas, certificate):
    for ca in cas:
        with contextlib.suppress(ValueError, InvalidSignature):
            certificate.verify_directly_issued_by(ca)
            return True
    return False


class Hosts:
    """A running cluster. `mode` is `local` (shared files), `ssh`, or `manual` (remote without SSH targets)."""

    def __init__(self, directory, patch, mode="local", tls=True):
        self.root, self.remote = directory / "ticketing-cluster", directory / "hosts"
        addresses = () if mode == "local" else ("a.example", "b.example", "c.example")
        cluster = plan_cluster(nodes=3, hosts=addresses, tls=tls, now_ms=1)
        write_cluster(msgspec.structs.replace(cluster, ssh_user="root" * (mode == "ssh")), self.root)
        self.directories = {name: self.root / name for name in NODES}
        for name, host in zip(NODES, addresses, strict=False):
            self.directories[name] = self.remote / host / name
            shutil.copytree(self.root / name, self.directories[name])
        self.running = {}
        self.reload_fails, self.no_fingerprints, self.ssh_down = set(), set(), set()
        self.kill_after = None
        """The number of effects after which the running command is killed."""
        self.on_effect = lambda: None
        self.leader = Leader(self)
        for name in NODES:
            self.load(name)
        patch.chdir(directory)
        patch.delenv("TICKETING_CONFIG", raising=False)
        for name, fake in {
            "cli.credentials.reload.call": self._call,
            "cli.credentials.rollout.VERIFY_S": 0,
            "cli.credentials.tokens.probe": self._probe,
            "cli.credentials.tokens.fetch_statuses": self._statuses,
            "cli.commands.node.replace.call": self._call,
            "cli.commands.node.replace.LeaderClient": lambda _: self.leader,
            "cli.commands.node.replace.POLL_S": 0,
            # The commands read the same files hundreds of times.
            "inputs.files._check_syntax": functools.cache(_check_syntax),
            "inputs.reader.find_lines": functools.cache(find_lines),
            "cli.remote.ssh.inspect": self._inspect,
            "cli.remote.ssh.write": self._push,
            "config.edit.write_atomically": self._write,
            "config.directory.journal.write_atomically": self._write,
        }.items():
            patch.setattr(f"ticketing.{name}", fake)

    def run(self, command, code=0, *, kill_after=None):
        """Run a command with JSON output and check its exit code, unless `code` is None. Return its result."""
        out, err = io.StringIO(), io.StringIO()
        self.kill_after = kill_after
        with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
            self.code = main([*command.split(), "-o", "json"])
        self.kill_after, self.output = None, out.getvalue() + err.getvalue()
        assert "unexpected" not in self.output, self.output
        assert code in (None, self.code), (command, self.code, self.output)
        for process in self.running.values():
            assert not any(secret in self.output for values in process.secrets.values() for secret in values)
            assert not any(secret in self.output for secret in process.named)
        return json.loads((out.getvalue().splitlines() or ["{}"])[-1])

    def refuses(self, command, code):
        """Check that a command fails without changing any file."""
        before = self.files()
        self.run(command, code)
        assert self.files() == before

    def files(self):
        paths = (*self.root.rglob("*"), *self.remote.rglob("*"))
        return {path: path.read_bytes() for path in paths if path.is_file()}

    def token(self, kind="client"):
        return read_toml(self.root / f"{kind}.toml").data["token"]

    def accepted(self, kind="client"):
        """Return the secrets that the running nodes accept, which must be the same on all."""
        (values,) = {process.secrets[kind] for process in self.running.values()}
        return values

    def load(self, name):
        """Start or reload a node. Like a real node, it ignores a certificate that does not pass."""
        node = load_node(self.directories[name])
        process = SimpleNamespace(spec=node.spec, fingerprints=local_fingerprints(node))
        process.secrets = {kind: secrets_of(node, kind) for kind in KINDS}
        process.named = dict(node.settings.node.named_tokens)
        if node.settings.tls:
            if check_certificate(node).error:
                return
            process.certificate, process.cas = (
                load_certificates(node.tls.certificate)[0],
                load_certificates(node.tls.ca),
            )
        self.running[name] = process

    def copy_by_hand(self):
        for name in NODES:
            shutil.copytree(self.root / name, self.directories[name], dirs_exist_ok=True)
            self.load(name)

    def effect(self):
        self.on_effect()
        if self.kill_after is not None:
            self.kill_after -= 1
            if self.kill_after < 0:
                raise KeyboardInterrupt

    def _write(self, path, content, mode=0o600, owner=None):
        path.write_bytes(content)
        path.chmod(mode)
        self.effect()

    def _process(self, address):
        return next((process for process in self.running.values() if address in process.spec), None)

    def _call(self, access, address, method, path, body=None, **_):
        if (process := self._process(address)) is None:
            raise AdminError("unreachable", "connection refused")
        if access.tls != "off" and not trusts(load_certificates(self.root / access.tls), process.certificate):
            raise AdminError("tls", "unknown CA")
        if access.token not in process.secrets["admin"]:
            raise AdminError("unauthorized", "wrong admin token")
        name = process.spec.name
        if path == "/v1/reload":
            if name in self.reload_fails:
                raise AdminError("no_reload", "invalid file")
            self.load(name)
            self.effect()
        loaded = {} if name in self.no_fingerprints else {"loaded": self.running[name].fingerprints}
        return {**loaded, "process": loaded, "raft": {"members": list(self.leader.voters.values())}}

    def _probe(self, address, token, tls):
        process = self._process(address)
        return Probe("accepted" if process and token in process.secrets["client"] else "auth_failed")

    def _statuses(self, access):
        for name, address in access.nodes:
            try:
                yield Reply(name, address, self._call(access, address, "GET", "/v1/status"))
            except AdminError as error:
                yield Reply(name, address, None, error)

    def _directory(self, target):
        host = target.destination.removeprefix("root@")
        if host in self.ssh_down:
            raise CommandFailed(f"cannot push to {target}")
        return self.remote / host / target.directory.rpartition("/")[2]

    def _inspect(self, target, names, state):
        directory = self._directory(target)
        digests = {
            name: digest(path.read_bytes() if (path := directory / name).exists() else None) for name in names
        }
        return RemoteFiles(digests, [path.name for path in directory.glob(f"{state}/*")])

    def _push(self, target, files, expected):
        for name, content in files.items():
            path = self._directory(target) / name
            path.parent.mkdir(parents=True, exist_ok=True)
            self._write(path, content)


class Leader:
    """The membership API. An announced node is started, and joins, once its directory is on its host."""

    def __init__(self, hosts):
        self.hosts = hosts
        self.voters = {name: {"place": name, "role": "voter", "node_id": name[-1]} for name in NODES}
        self.announced, self.used, self.undone = {}, set(), set()
        self.error = None
        self.polls = 0

    def post(self, path, body, method="POST"):
        name = path.split("/")[3]
        if self.error:
            raise self.error
        command, code = (body["id"], "no_replace") if method == "POST" else (body["command_id"], "no_undo")
        if command in self.used:
            raise AdminError(code, f"{name} was replaced by this command already")
        if command in self.undone:
            raise AdminError(code, "this command was undone" + " already" * (method == "DELETE"))
        if method == "POST":
            self.announced[name], self.polls = body, 0
        elif not command:
            raise AdminError(code, "nothing to undo")
        else:
            self.undone.add(command)
            self.announced.pop(name, None)
        self.hosts.effect()

    def get(self, path):
        self.polls += 1
        if self.announced and self.polls > 50:
            raise KeyboardInterrupt  # The operator gives up waiting.
        if self.polls > 3:
            self.join()
        changes = [
            {"place": name, "state": "announced", "command_id": body["id"]}
            for name, body in self.announced.items()
        ]
        return {"members": list(self.voters.values()), "changes": changes}

    def join(self):
        hosts = self.hosts
        search = hosts.remote if hosts.remote.exists() else hosts.root.parent
        for file in search.rglob("replace.json"):
            directory = file.parents[1]
            name, command = load_node(directory).name, read_command(directory).command_id
            if self.announced.get(name, {}).get("id") == command:
                del self.announced[name]
                self.used.add(command)
                self.voters[name] |= {"node_id": str(3 + len(self.used)), "command_id": command}
                file.rename(file.with_name("record.json"))
                hosts.directories[name] = directory
                hosts.load(name)
