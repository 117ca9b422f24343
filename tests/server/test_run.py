"""A node process: startup errors, the ready line and signals."""

import asyncio
import contextlib
import errno
import io
import json
import os
import re
import resource
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from typing import Any, cast

import msgspec
import pytest

from tests.server.scripted import ScriptedNode, settings_for
from ticketing.operate.config.directory.create import make_cluster, write_cluster
from ticketing.operate.config.load import LoadedNode, load_node
from ticketing.operate.local.cluster import free_ports
from ticketing.protocol.fields import split_address
from ticketing.server.node.management.commands import Commands
from ticketing.server.node.management.queries import Queries
from ticketing.server.node.settings import NodeSpec
from ticketing.server.run import StartError, check_exposure, raise_descriptor_limit, run_node
from ticketing.server.service import Listeners, Service
from ticketing.server.shell.exception_handler import ExceptionHandler, is_fatal
from ticketing.server.shell.log import Log
from ticketing.server.shell.settings import TlsFiles
from ticketing.server.shell.state_dir import running_pid

PROGRAM = """
import os, pathlib, sys
import msgspec
from tests.server.scripted import ScriptedNode, settings_for
from ticketing.server.run import run_node

class Node(ScriptedNode):
    def begin_stop(self, *, force=False):
        if force:
            self.shell.stop(0, "forced")

    def session_data(self, session, data):
        if data == b"restart\\n":
            self.shell.stop(13, "restart requested")
        assert data != b"break\\n", "a broken invariant"

settings = settings_for(pathlib.Path(sys.argv[1]), log_format="json")
sys.exit(run_node(settings, make_node=Node, ready_fd=1))
"""


class Process:
    def __init__(self, folder: Path) -> None:
        self.child = subprocess.Popen(
            [sys.executable, "-c", PROGRAM, str(folder)],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            cwd=Path(__file__).parents[2],
        )
        assert self.child.stdout is not None
        self.ready = json.loads(self.child.stdout.readline())

    def wait_for(self, event: str) -> dict[str, Any]:
        assert self.child.stderr is not None
        for line in self.child.stderr:
            fields: dict[str, Any] = json.loads(line)
            if fields["event"] == event:
                return fields
        raise AssertionError(f"{event!r} was never logged")


@pytest.fixture
def process(tmp_path: Path) -> Iterator[Process]:
    process = Process(tmp_path)
    yield process
    process.child.kill()
    process.child.communicate(timeout=10)


def test_ready_line_has_the_bound_addresses(process: Process, tmp_path: Path) -> None:
    ready = process.ready
    assert ready["place"] == "node-1"
    assert ready["pid"] == process.child.pid == running_pid(tmp_path)
    assert ready["admin"] is None
    for what in ("client", "peer"):
        socket.create_connection(split_address(ready[what]), timeout=5).close()


def test_first_signal_is_graceful_and_second_forces(process: Process) -> None:
    process.wait_for("ready")
    process.child.send_signal(signal.SIGTERM)
    process.wait_for("stopping")
    assert process.child.poll() is None
    process.child.send_signal(signal.SIGINT)
    process.wait_for("stopping at once")
    assert process.wait_for("stopped")["reason"] == "forced"
    assert process.child.wait(timeout=5) == 0


@pytest.mark.costly
def test_requested_restart_is_not_logged_as_an_error(process: Process) -> None:
    with socket.create_connection(split_address(process.ready["client"]), timeout=5) as client:
        client.sendall(b"restart\n")
        stopped = process.wait_for("stopped")
    assert (stopped["status"], stopped["level"]) == (13, "info")


def test_sighup_reloads(process: Process) -> None:
    process.wait_for("ready")
    process.child.send_signal(signal.SIGHUP)
    assert process.wait_for("reloaded")["level"] == "audit"
    assert process.child.poll() is None


GATE = """
import sys
from ticketing.cli.main import main

class Gate:
    def find_spec(self, name, *_):
        if name == "{module}" and self in sys.meta_path:
            sys.meta_path.remove(self)
            print("here", flush=True)
            sys.stdin.readline()

sys.meta_path.insert(0, Gate())
sys.exit(main())
"""
"""The CLI, paused just before it imports a given module."""


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("module", ["ticketing.cli.app", "ticketing.server.run"], ids=["first", "files read"])
@pytest.mark.parametrize("words", [["node", "start"], ["--debug", "node", "start"]], ids=" ".join)
def test_sighup_during_startup_reloads_afterwards(tmp_path: Path, module: str, words: list[str]) -> None:
    client, admin = free_ports(2)
    spec = NodeSpec("node-1", f"127.0.0.1:{client}", "", f"127.0.0.1:{admin}")
    write_cluster(make_cluster([spec], tls=False, now_ms=time.time_ns() // 1_000_000), tmp_path / "c")
    child = subprocess.Popen(
        [sys.executable, "-c", GATE.format(module=module), *words, "--config", str(tmp_path / "c/node-1")],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    assert child.stdin is not None
    assert child.stdout is not None
    assert child.stderr is not None
    try:
        assert child.stdout.readline() == "here\n"
        child.send_signal(signal.SIGHUP)
        child.stdin.write("\n")
        child.stdin.flush()
        events = []
        while "reloaded" not in events:
            line = child.stderr.readline()
            assert line, f"it ended: {child.wait()}"
            events.append(json.loads(line)["event"])
        assert "ready" in events
    finally:
        child.kill()
        child.communicate(timeout=10)


FIRST, SECOND = "the-first-token-of-all", "a-token-after-that"


@pytest.fixture
def node_file(tmp_path: Path) -> Path:
    """Return a standalone node's configuration, which names the missing token file `tokens`."""
    client, admin = free_ports(2)
    spec = NodeSpec("node-1", f"127.0.0.1:{client}", "", f"127.0.0.1:{admin}")
    write_cluster(make_cluster([spec], tls=False, now_ms=time.time_ns() // 1_000_000), tmp_path / "c")
    file = tmp_path / "c/node-1/node.toml"
    text = re.sub(r"(?m)^client_tokens *=.*$", 'client_tokens_file = "tokens"', file.read_text())
    assert '"tokens"' in text
    file.write_text(text)
    return file


@contextlib.asynccontextmanager
async def service_of(
    loaded: LoadedNode, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[tuple[Service, ScriptedNode]]:
    monkeypatch.setattr("ticketing.server.service.WATCH_S", 0.01)
    log = Log(io.StringIO(), form="text")
    settings = loaded.settings
    service = Service(
        settings,
        Listeners(settings),
        log,
        ScriptedNode,
        descriptors=1024,
        load=lambda: load_node(loaded.file).settings,
    )
    service.start()
    try:
        yield service, cast("ScriptedNode", service.node)
    finally:
        service.shell.stop(0, "test over")
        await service.run()
        log.close()


async def wait_for_reload(node: ScriptedNode, token: str) -> None:
    """Wait for a reload with this token. An earlier reload may still see the old one."""
    while (await node.next("reload")).client_tokens != (token,):
        pass


def test_token_change_during_startup_is_loaded(
    on_loop: Callable[[Any], Any], node_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario() -> None:
        tokens = node_file.with_name("tokens")
        tokens.write_text(FIRST)
        loaded = load_node(node_file)
        tokens.write_text(SECOND)
        async with service_of(loaded, monkeypatch) as (_service, node):
            await wait_for_reload(node, SECOND)

    on_loop(scenario())


def test_settings_for_starting_over_have_the_digest_of_the_reloaded_nodes(on_loop, tmp_path, monkeypatch):
    addresses = [f"127.0.0.1:{port}" for port in free_ports(10)]
    specs = [NodeSpec(f"node-{n + 1}", *addresses[3 * n : 3 * n + 3]) for n in range(3)]
    write_cluster(make_cluster(specs, tls=False, now_ms=time.time_ns() // 1_000_000), tmp_path / "c")
    file = tmp_path / "c/node-1/node.toml"
    loaded = load_node(file)
    file.write_text(file.read_text().replace(specs[2].client, addresses[9]))

    async def scenario() -> None:
        async with service_of(loaded, monkeypatch) as (service, _node):
            assert await service.reload() is None
            digest = service.settings.node.cluster
            assert digest == load_node(file).settings.node.cluster != loaded.settings.node.cluster

    on_loop(scenario())


def test_a_reload_drops_a_commented_out_token_but_never_turns_authentication_off(
    on_loop: Callable[[Any], Any], node_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    tokens = node_file.with_name("tokens")
    tokens.write_text(f"{FIRST}\n{SECOND}\n")

    async def scenario() -> None:
        async with service_of(load_node(node_file), monkeypatch) as (service, _node):
            tokens.write_text(f"#{FIRST}\n{SECOND}\n")
            assert await service.reload() is None
            assert service.settings.node.client_tokens == (SECOND,)
            tokens.write_text(f"#{FIRST}\n#{SECOND}\n")
            assert "holds no secret" in str(await service.reload())
            assert service.settings.node.client_tokens == (SECOND,)

    on_loop(scenario())


def test_files_named_by_a_failed_reload_are_watched(
    on_loop: Callable[[Any], Any], node_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    naming = node_file.rename(node_file.with_name("next.toml"))
    node_file.write_text(naming.read_text().replace('client_tokens_file = "tokens"', "client_tokens = []"))

    async def scenario() -> None:
        async with service_of(load_node(node_file), monkeypatch) as (service, node):
            shutil.move(naming, node_file)
            while service.reload_fault is None:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            for token in (FIRST, SECOND):
                node_file.with_name("tokens").write_text(token)
                await wait_for_reload(node, token)

    on_loop(scenario())


def test_broken_invariant_exits_with_a_traceback(process: Process) -> None:
    with socket.create_connection(split_address(process.ready["client"]), timeout=5) as client:
        client.sendall(b"break\n")
        fault = process.wait_for("internal fault")
        assert "a broken invariant" in fault["traceback"]
        assert process.child.wait(timeout=5) == 1


def test_second_process_in_a_directory_is_refused(
    process: Process, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    assert run_node(settings_for(tmp_path)) == 1
    message = capfd.readouterr().err
    assert f"process {process.child.pid}" in message
    assert message.count("\n") == 1
    assert running_pid(tmp_path) == process.child.pid


def test_used_port_fails_with_one_line(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        settings = msgspec.structs.replace(settings_for(tmp_path), listen_peer=address)
        assert run_node(settings) == 1
    message = capfd.readouterr().err
    assert f"peer address {address}: in use" in message
    assert message.count("\n") == 1
    assert running_pid(tmp_path) is None


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"listen_client": "0.0.0.0:0", "node": {"client_tokens": ()}}, "configure client tokens"),
        ({"listen_peer": "0.0.0.0:0", "node": {"peer_secrets": ()}}, "configure a peer secret"),
        ({"listen_admin": "[::]:0"}, "configure an admin token"),
        ({"listen_client": "localhost"}, "client address"),
        (
            {"tls": TlsFiles(ca=Path("/none/ca"), certificate=Path("/none/c"), key=Path("/none/k"))},
            "/none/c",
        ),
    ],
)
def test_permanent_error_exits_with_2(
    tmp_path: Path, capfd: pytest.CaptureFixture[str], change: dict[str, Any], message: str
) -> None:
    settings = settings_for(tmp_path)
    node = msgspec.structs.replace(settings.node, **change.pop("node", {}))
    assert run_node(msgspec.structs.replace(settings, node=node, **change)) == 2
    line = capfd.readouterr().err
    assert message in line
    assert line.count('"error"') == 1
    assert "Traceback" not in line


def resolver_without_answer(*_what: object, **_how: object) -> None:
    raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")


def full_disk(*_what: object) -> None:
    raise OSError(errno.ENOSPC, "No space left on device")


@pytest.mark.parametrize(
    ("address", "broken", "message"),
    [
        ("192.0.2.1:5225", None, "not an address of this machine"),
        ("node-1.example:5225", ("socket.getaddrinfo", resolver_without_answer), "Temporary failure"),
        ("127.0.0.1:0", ("os.pwrite", full_disk), "lock: No space left"),
    ],
)
def test_transient_error_exits_with_1(
    tmp_path: Path,
    capfd: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    address: str,
    broken: tuple[str, Any] | None,
    message: str,
) -> None:
    if broken is not None:
        monkeypatch.setattr(*broken)
    assert run_node(msgspec.structs.replace(settings_for(tmp_path), listen_client=address)) == 1
    line = capfd.readouterr().err
    assert message in line
    assert line.count('"error"') == 1
    assert running_pid(tmp_path) is None


def test_a_damaged_record_is_a_configuration_error(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "record.json").write_text("{")
    assert run_node(settings_for(tmp_path)) == 2
    assert "record.json" in capfd.readouterr().err


def test_missing_tls_warns_and_missing_authentication_fails(tmp_path: Path) -> None:
    output = io.StringIO()
    log = Log(output, form="text")
    settings = msgspec.structs.replace(settings_for(tmp_path), listen_client="0.0.0.0:0")
    check_exposure(settings, log)
    open_settings = msgspec.structs.replace(
        settings, node=msgspec.structs.replace(settings.node, client_tokens=()), insecure=True
    )
    check_exposure(open_settings, log)
    with pytest.raises(StartError):
        check_exposure(msgspec.structs.replace(open_settings, insecure=False), log)
    log.close()
    assert output.getvalue().count("no TLS beyond loopback") == 2


def test_descriptor_limit_is_reported() -> None:
    limit = raise_descriptor_limit()
    soft = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    assert 0 < limit <= soft or soft == resource.RLIM_INFINITY


def test_only_exceptions_from_our_code_are_fatal() -> None:
    output = io.StringIO()
    ended: list[int] = []
    exception_handler = ExceptionHandler(Log(output, form="text"), ended.append)
    with pytest.raises(ValueError) as foreign:
        json.loads("{")
    exception_handler(None, {"message": "elsewhere", "exception": foreign.value})
    exception_handler(None, {"message": "no exception at all"})
    assert ended == []
    with pytest.raises(ValueError) as ours:
        split_address("nonsense")
    assert is_fatal(ours.value)
    exception_handler(None, {"message": "here", "exception": ours.value})
    assert ended == [1]
    assert "nonsense" in output.getvalue()


@pytest.mark.parametrize("failing", ["traceback.format_exception", "logging.makeLogRecord"])
def test_a_fatal_exception_ends_the_process_even_if_it_cannot_be_logged(monkeypatch, failing) -> None:
    def fail(*_):
        raise MemoryError

    ended: list[int] = []
    with pytest.raises(ValueError) as ours:
        split_address("nonsense")
    log = Log(io.StringIO(), form="text")
    with monkeypatch.context() as patch:
        patch.setattr(failing, fail)
        with pytest.raises(MemoryError):
            ExceptionHandler(log, ended.append).report(ours.value, "here")
    log.close()
    assert ended == [1]


def test_a_lack_of_memory_ends_the_process_even_without_a_traceback() -> None:
    output, ended = io.StringIO(), []
    ExceptionHandler(Log(output, form="text"), ended.append).report(MemoryError(), "here")
    assert ended == [1]
    assert "out of memory" in output.getvalue()


@pytest.mark.parametrize(("module", "fatal"), [("uvloop.loop", True), ("ticketing.server.admin.app", False)])
def test_a_lack_of_memory_is_fatal_unless_its_traceback_shows_the_admin_api(module, fatal) -> None:
    with pytest.raises(MemoryError) as raised:
        exec("raise MemoryError", {"__name__": module})
    assert is_fatal(raised.value) is fatal


EXHAUST_MEMORY = """
import resource, sys
from ticketing.server.shell.exception_handler import ExceptionHandler
from ticketing.server.shell.log import Log

def exhaust(report, error, sizes, kept=None):
    resource.setrlimit(resource.RLIMIT_AS, (size, size))
    for each in sizes:
        try:
            while True:
                kept = kept, bytes(each)
        except MemoryError:
            pass
    report(error, "here")

handler = ExceptionHandler(Log(sys.stderr))
size = int(open("/proc/self/statm").read().split()[0]) * resource.getpagesize()
exhaust(handler.report, MemoryError(), [65536, *range(1024, 0, -8)])
"""


@pytest.mark.skipif(not Path("/proc/self/statm").exists(), reason="needs Linux's limit on the address space")
def test_a_process_without_any_memory_logs_why_it_exits() -> None:
    done = subprocess.run([sys.executable, "-c", EXHAUST_MEMORY], capture_output=True, text=True, timeout=60)
    assert done.returncode == 1
    assert json.loads(done.stderr)["reason"].startswith("out of memory")


def test_query_bug_is_not_fatal_but_command_bug_is() -> None:
    with pytest.raises(AttributeError) as reading:
        Queries.members(None)
    assert not is_fatal(reading.value)
    with pytest.raises(AttributeError) as acting:
        Commands.transfer(None, None)
    assert is_fatal(acting.value)


def test_startup_imports_no_heavy_packages() -> None:
    code = (
        "import sys, ticketing.server.run;"
        "sys.exit(', '.join({'aiohttp', 'cryptography', 'sqlite3', 'typer'} & set(sys.modules)) or 0)"
    )
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).parents[2])}
    subprocess.run([sys.executable, "-c", code], check=True, env=environment)


FAULTY = """
import pathlib, sys
from tests.server.scripted import ScriptedNode, settings_for
from ticketing.server.run import run_node

class Node(ScriptedNode):
    def start(self):
        self.shell.request_flush()
        raise ValueError("broken at the start")

    def flush(self):
        self.shell.request_flush()

sys.exit(run_node(settings_for(pathlib.Path(sys.argv[1])), make_node=Node))
"""


def test_exception_during_start_exits(tmp_path: Path) -> None:
    ended = subprocess.run(
        [sys.executable, "-c", FAULTY, str(tmp_path)],
        capture_output=True,
        cwd=Path(__file__).parents[2],
        timeout=20,
        check=False,
    )
    assert ended.returncode == 1
    assert b"broken at the start" in ended.stderr
