"""Simulated hosts with real nodes, for the real operator commands.

The commands, their files and certificates, the node logic and the membership routes are real. Time, the network, SSH
and the nodes' disks are simulated.
"""

import contextlib
import functools
import importlib
import io
import itertools
import json
import shutil
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

from tests.server.node.fake_shell import FakeLink, Machine, World
from ticketing.cli.main import main
from ticketing.common.inputs.addresses import is_loopback, parse_address
from ticketing.common.inputs.client_file import read_admin_file, read_client_file
from ticketing.common.inputs.layout import OPERATIONS_FILE
from ticketing.common.inputs.lines import find_lines
from ticketing.common.units import MS, SECOND
from ticketing.operate.api_client.client import AdminClient, Reply
from ticketing.operate.api_client.errors import AdminError
from ticketing.operate.config import check, edit, load
from ticketing.operate.config.credentials.certificate_files import host_names, load_certificates
from ticketing.operate.config.directory.journal import digest
from ticketing.operate.config.replacement import read_command
from ticketing.operate.console.errors import CommandFailed
from ticketing.operate.credentials.reload import local_fingerprints
from ticketing.operate.remote.ssh import RemoteFiles
from ticketing.server.admin.members import MemberRoutes
from ticketing.server.admin.messages import error_response, json_response
from ticketing.server.admin.status_json import status_json
from ticketing.server.node.errors import CannotError
from ticketing.server.node.membership.rejoin import FAILED, START_OVER
from ticketing.server.node.settings import NODES
from ticketing.server.node.state_files import PERMIT, REPLACE

CLOCK_STEP = 100
LIST_WRITE_NS = 30 * MS
"""Long enough for every node to have the list in memory before the first has it on disk."""


class Host(Machine):
    """A host whose node reads its configuration from real files. The rest of `state/` is in `disk`."""

    def __init__(self, site, name, directory):
        self.site, self.name, self.directory = site, name, directory
        self.enabled = False
        """Whether the service starts when the host boots."""
        self.unwritten_list = None
        self.rebooting = False
        super().__init__(site.world, load.load_node(directory).settings.node, next(site.seeds))

    def boot(self):
        """Start the service, unless it runs or the host is dead."""
        if self.node is not None or self.name in self.site.dead:
            return
        self.enabled, self.unwritten_list, self.rebooting = True, None, False
        self.settings = msgspec.structs.replace(
            self._load(),
            operator_command=read_command(self.directory),
            permit="permit" * (self.directory / "state" / PERMIT).exists(),
            permit_made_ms=self.wall_ns() // MS,
        )
        self.spec = self.settings.node_list.find(self.settings.place)
        self.start()

    def stop_service(self):
        """Stop the node cleanly and without approval, as `node stop --all` does."""
        if self.node is not None:
            self.call(lambda: self.up.begin_stop(force=True))

    def reboot(self):
        """Send SIGTERM, and boot a second after the node has exited."""
        self.rebooted = self.rebooting = True
        if self.node is None:
            self.world.after(SECOND, self.boot)
        else:
            self.call(self.up.begin_stop)

    def _load(self):
        node = load.load_node(self.directory)
        self.loaded = local_fingerprints(node)
        self.certified = host_names(load_certificates(node.tls.certificate)[0])
        return node.settings.node

    def reload(self):
        self.up.reload(self._load())

    def end_iteration(self):
        running = self.node is not None
        super().end_iteration()
        if not running or self.node is not None:
            return
        if self.stopped[0] == START_OVER and not self.rebooting:
            self.world.after(0, self.boot)
        elif self.stopped[0] == FAILED or self.rebooting:
            self.world.after(SECOND, self.boot)  # As systemd does.

    def store(self, name, content, done):
        if name != NODES:
            super().store(name, content, done)
            return
        self.unwritten_list, process = content, self.node

        def write():
            if self.node is process:
                done()
            if self.node is process and self.unwritten_list is content:
                self.write_list()
                self.site.point(f"{self.name} stores its list")

        self.world.after(LIST_WRITE_NS, write)
        self.world.after(0, lambda: self.site.point(f"{self.name} learns a list"))

    def write_list(self):
        if self.unwritten_list is not None:
            self.disk[NODES], self.unwritten_list = self.unwritten_list, None

    def stop(self, status, reason):
        self.write_list()  # A process that exits finishes its writes.
        super().stop(status, reason)

    def remove(self, name):
        assert name == REPLACE
        (self.directory / "state" / name).unlink(missing_ok=True)

    def log(self, level, event, **fields):
        if level == "audit" and event != "node list changed":
            self.world.after(0, lambda: self.site.point(f"{self.name}: {event}"))

    def write_later(self, write, done, *, wait=False):
        before = self.disk.get("record.json")

        def written():
            write()
            if self.disk.get("record.json") is not before:
                self.world.after(0, lambda: self.site.point(f"{self.name} records a domain"))

        super().write_later(written, done, wait=wait)


class Site:
    """The operator's machine, with the cluster directory, and the hosts."""

    def __init__(self, directory):
        self.world, self.root, self.remote = World(), directory / "ticketing-cluster", directory / "hosts"
        self.hosts: dict[str, Host] = {}
        self.seeds = itertools.count()
        self.dead: set[str] = set()
        self.on_point = lambda label: None
        """Called after every step and file write, of a command or of a node."""
        self.on_pause = lambda: None
        """Called whenever a command sleeps."""
        self.interrupted = False
        """Makes the running command get Ctrl-C at its next step."""
        self.output = io.StringIO()
        self.clock_generation = CLOCK_STEP
        """It advances only when a generation is spent, so that runs which differ in their timing reach equal states."""

    def run(self, command):
        """Run a `ticketing` command and return its exit code."""
        self.output = io.StringIO()
        with contextlib.redirect_stdout(self.output), contextlib.redirect_stderr(self.output):
            return main(command.split())

    def point(self, label):
        self.on_point(label)

    def boot(self, name):
        """Start the node whose files are on a host."""
        for directory in self.remote.glob(f"{name}/*"):
            if name not in self.hosts and (directory / "node.toml").exists():
                self.hosts[name] = Host(self, name, directory)
        if name in self.hosts:
            self.hosts[name].boot()

    def kill(self, name):
        """Make a host fail until further notice."""
        self.dead.add(name)
        if name in self.hosts and self.hosts[name].node is not None:
            self.hosts[name].kill()

    def running(self):
        return [host for host in self.hosts.values() if host.node is not None]

    def copy(self, directory, name):
        """Copy a node directory to a host by hand."""
        if name not in self.dead:
            target = self.remote / name / load.load_node(directory).name
            shutil.copytree(directory, target, dirs_exist_ok=True, ignore=shutil.ignore_patterns(PERMIT))

    # --- what the commands see

    @contextlib.contextmanager
    def installed(self):
        """Connect the commands of this process to the site."""
        clock = SimpleNamespace(
            sleep=self._sleep, monotonic=lambda: self.world.now_ns / SECOND, time=time.time
        )
        rename = Path.rename
        with pytest.MonkeyPatch.context() as patch:
            patch.chdir(self.root.parent)
            patch.delenv("TICKETING_CONFIG", raising=False)
            patch.setattr(FakeLink, "certifies", _certifies)
            patch.setattr(AdminClient, "call", lambda _, *words, timeout_s=0: self._call(*words))
            patch.setattr(
                Path,
                "rename",
                lambda old, new: self._step(f"move {old.name.lstrip('.')[:6]}", rename(old, new)),
            )
            for name, fake in {
                "operate.api_client.client.Trust": lambda _: SimpleNamespace(context=None),
                "operate.api_client.client.AdminClient.call_all": _call_all,
                "operate.api_client.client.run_blocking": _run_blocking,
                "operate.api_client.leader.run_blocking": _run_blocking,
                "operate.api_client.leader.asyncio": SimpleNamespace(sleep=self._sleep_async),
                "operate.api_client.leader.time": clock,
                "operate.membership.driver.time": clock,
                "operate.membership.form.time": clock,
                "operate.membership.observe.clock_generation": lambda _statuses: self.clock_generation,
                # The simulated world serves one request at a time.
                "operate.credentials.survey.ThreadPoolExecutor": functools.partial(ThreadPoolExecutor, 1),
                "operate.remote.ssh.inspect": self._inspect,
                "operate.remote.ssh.read": self._read,
                "operate.remote.ssh.write": self._push,
                "operate.config.edit.write_atomically": self._write,
                "operate.config.directory.journal.write_atomically": self._write,
                "operate.config.replacement.write_secret": _write_quietly,
                **_CACHED,
            }.items():
                patch.setattr(f"ticketing.{name}", fake)
            for module, name, fake in _imported_by_name():
                patch.setattr(module, name, fake)
            yield

    def _step(self, label, result=None):
        self.point(label)
        if self.interrupted:
            raise KeyboardInterrupt
        return result

    def _sleep(self, seconds):
        self.world.run(int(seconds * SECOND))
        self.on_pause()
        if self.interrupted:
            raise KeyboardInterrupt

    async def _sleep_async(self, seconds):
        self._sleep(seconds)

    def _write(self, path, content, mode=0o600, owner=None):
        _write_quietly(path, content)
        if path.name == OPERATIONS_FILE and json.loads(content).get("generation", 0) > self.clock_generation:
            self.clock_generation += CLOCK_STEP
        self._step(f"write {path.parent.name}/{path.name}")

    def _directory(self, target):
        name = target.destination.removeprefix("root@")
        if name in self.dead:
            raise CommandFailed(f"cannot push to {target}: no route to host", hint=f"check `ssh {name} true`")
        return name, self.remote / name / target.directory.rpartition("/")[2]

    def _inspect(self, target, names, state):
        name, directory = self._directory(target)
        digests = {n: digest(path.read_bytes() if (path := directory / n).exists() else None) for n in names}
        stored = self.hosts[name].disk if name in self.hosts else ()
        return RemoteFiles(digests, [*(path.name for path in directory.glob(f"{state}/*")), *stored])

    def _read(self, target, names):
        directory = self._directory(target)[1]
        return {name: path.read_bytes() if (path := directory / name).exists() else None for name in names}

    def _push(self, target, files, expected):
        name, directory = self._directory(target)
        for file, content in files.items():
            (directory / file).parent.mkdir(parents=True, exist_ok=True)
            _write_quietly(directory / file, content)
        self._step(f"push to {name}")

    async def _call(self, address, method, path, body=None):
        self.world.run(MS)
        host = next((host for host in self.running() if host.spec.admin == address), None)
        if host is None:
            raise AdminError("unreachable", f"{address}: connection refused")
        try:
            response = await _respond(host, method, path, body)
        except CannotError as error:
            response = error_response(error)
        host.end_iteration()
        value = json.loads(response.body)
        if method != "GET":
            self._step(f"{method} {path}")
        if error := value.get("error"):
            message = f"{address}: {error['message']}"
            raise AdminError(
                error["code"], message, error["hint"], error.get("leader"), error.get("reason", "")
            )
        return value


async def _respond(host, method, path, body):
    node = host.up
    if path == "/v1/status":
        return json_response(status_json(node.status()) | {"process": {"loaded": host.loaded}})
    if path.startswith("/v1/clients"):
        return json_response({"clients": []})
    if path == "/v1/reload":
        host.reload()
        return json_response({"loaded": host.loaded})
    if path == "/v1/form":
        first_token, discard = int(body["first_token"]), body.get("discard", False)
        if refusal := node.form(first=body["first"], first_token=first_token, discard=discard):
            raise CannotError("no_forming", refusal)
        return json_response({})

    async def read():
        return json.dumps(body).encode()

    async def run(_request, _body, action, repeatable=False):
        return json_response(await action())

    routes = MemberRoutes(node, SimpleNamespace(run=run))
    handlers = {
        ("GET", "members"): routes._members,
        ("POST", "replace"): routes._replace,
        ("DELETE", "replace"): routes._undo,
        ("POST", "resize"): routes._resize,
        ("DELETE", "resize"): routes._undo_resize,
    }
    parts = path.split("/")
    request = SimpleNamespace(read=read, match_info={"place": parts[-2]}, headers={}, remote="ops", query={})
    return await handlers[method, parts[-1]](request)


def _certifies(link, address):
    return address.rpartition(":")[0] in link.other.machine.certified


def _run_blocking(access, work):
    """Nothing here suspends, so a coroutine needs no event loop."""
    try:
        work(AdminClient(access)).send(None)
    except StopIteration as stop:
        return stop.value
    raise AssertionError("the request waits for real I/O")


async def _call_all(client, path, timeout_s=0):
    async def get(name, address):
        try:
            return Reply(name, address, await client.call(address, "GET", path))
        except AdminError as error:
            return Reply(name, address, None, error)

    return [await get(*node) for node in client.access.nodes]


def _write_quietly(path, content):
    path.write_bytes(content)
    path.chmod(0o600)


def _cached(function, key):
    results = {}

    def call(*arguments, **options):
        if (known := key(*arguments, **options)) not in results:
            if len(results) > 5_000:
                results.clear()
            results[known] = function(*arguments, **options)
        return results[known]

    return call


@contextlib.asynccontextmanager
async def _no_timeout(_seconds):
    yield


def _node_key(path):
    file = path / "node.toml" if path.is_dir() else path
    return path, file.is_file() and file.read_bytes()


@functools.cache
def _imported_by_name():
    """Return each module's own reference to a function that is worth caching."""
    for command in ("config", "form", "node.replace", "resize", "status"):
        importlib.import_module(f"ticketing.cli.commands.{command}")
    fakes = {
        load.load_node: _cached(load.load_node, _node_key),
        parse_address: functools.cache(parse_address),
        is_loopback: functools.cache(is_loopback),
        read_admin_file: _cached(read_admin_file, lambda path: (path, path.read_bytes())),
        read_client_file: _cached(read_client_file, lambda path: (path, path.read_bytes())),
    }
    modules = [
        module
        for name, module in sys.modules.items()
        if name.startswith(("ticketing.", "tests.operate.membership."))
    ]
    return [
        (module, real.__name__, fake)
        for module in modules
        for real, fake in fakes.items()
        if vars(module).get(real.__name__) is real
    ]


# The commands read the same few files thousands of times.
_CACHED = {
    "common.inputs.reader.find_lines": functools.cache(find_lines),
    "server.admin.messages.asyncio": SimpleNamespace(timeout=_no_timeout),
    "operate.config.check.check_certificate": _cached(
        check.check_certificate, lambda node: (node.spec, node.tls.certificate.read_bytes())
    ),
    "operate.config.node_list.edited": _cached(
        edit.edited, lambda path, values: (path.read_bytes(), repr(values))
    ),
    "operate.config.replacement.edited": _cached(
        edit.edited, lambda path, values: (path.read_bytes(), repr(values))
    ),
}
