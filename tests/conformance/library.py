"""The libraries under test, and the harness side of the driver protocol in README.md."""

import asyncio
import contextlib
import itertools
import json
import os
import shutil
import signal
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from tests.support.waiting import until

PROJECT = Path(__file__).parents[2]
LINE_BYTES = 1024 * 1024
ANSWER_S = 60.0
"""A driver that takes longer than this to answer is considered hung."""


class Library(NamedTuple):
    """A client library. `command` starts its driver, and is empty if the driver is not built."""

    name: str
    command: Sequence[str]
    missing: str = ""
    """Why there is no command."""
    blocking: bool = False
    """Whether the library also has blocking calls."""
    has_acquire: bool = False
    """Whether the library has the contract's `acquire` beside its locks."""

    @property
    def errors_carry_pause(self) -> bool:
        """Whether an error has the pause as a value. The variants of Rust's error cannot get another field."""
        return self.name != "rust"


def python_library() -> Library:
    return Library(
        "python", (sys.executable, "-m", "tests.conformance.driver"), blocking=True, has_acquire=True
    )


def rust_library() -> Library:
    named = os.environ.get("TICKETING_RUST_DRIVER")
    target = PROJECT / "clients" / "rust" / "target"
    candidates = [Path(named)] if named else target.glob("*/examples/conformance_driver")
    if built := [path for path in candidates if path.is_file()]:
        return Library("rust", (str(max(built, key=os.path.getmtime)),), has_acquire=True)
    reason = "the Rust driver is not built: cargo build --example conformance_driver in clients/rust"
    return Library("rust", (), reason, has_acquire=True)


def typescript_library() -> Library:
    driver = PROJECT / "clients" / "typescript" / "build" / "test" / "conformance-driver.js"
    if (node := shutil.which("node")) and driver.is_file():
        return Library("typescript", (node, str(driver)))
    return Library("typescript", (), "the TypeScript driver is not built: make build-typescript")


def go_library() -> Library:
    driver = PROJECT / "clients" / "go" / "build" / "driver"
    if driver.is_file():
        return Library("go", (str(driver),))
    return Library("go", (), "the Go driver is not built: make build-go")


JAVA_OPTIONS = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData")
"""These make a JVM start with less CPU, which matters when twenty start at once."""


def jvm_library() -> Library:
    target = PROJECT / "clients" / "jvm" / "driver" / "target"
    if (java := shutil.which("java")) and (target / "dependency").is_dir():
        path = os.pathsep.join((str(target / "classes"), str(target / "dependency" / "*")))
        return Library("jvm", (java, *JAVA_OPTIONS, "-cp", path, "ticketing.driver.Driver"), blocking=True)
    return Library("jvm", (), "the JVM driver is not built: make build-jvm")


LIBRARIES = (python_library(), rust_library(), typescript_library(), go_library(), jvm_library())


class CallError(Exception):
    """The library answered a call with an error."""

    def __init__(self, call: dict[str, Any], answer: dict[str, Any]) -> None:
        self.kind: str = answer["error"]
        self.message: str = answer.get("message", "")
        self.unavailable: bool = answer.get("unavailable", False)
        self.pause: dict[str, Any] | None = answer.get("pause")
        self.field: str = answer.get("field", "")
        self.value: str | None = answer.get("value")
        self.range: str = answer.get("range", "")
        super().__init__(f"{call['do']}: {self.kind}: {self.message}")


class Driver:
    """One driver process."""

    def __init__(self, library: Library, log: Path) -> None:
        """`log` receives the driver's standard error."""
        self.library = library
        self._numbers = itertools.count(1)
        self._open: dict[int, tuple[dict[str, Any], asyncio.Future[dict[str, Any]]]] = {}
        self._process: asyncio.subprocess.Process | None = None
        self._reading: asyncio.Task[None] | None = None
        self._log = log
        self.fault = ""

    async def start(self, wrapper: Sequence[str] = (), stderr: int | None = None) -> None:
        """Start the process under the `wrapper` command, and return when it is ready."""
        environment = {name: value for name, value in os.environ.items() if not name.startswith("TICKETING_")}
        environment.pop("NODE_EXTRA_CA_CERTS", None)  # Node would parse every root certificate at its start.
        with self._log.open("wb") as log:
            self._process = await asyncio.create_subprocess_exec(
                *wrapper,
                *self.library.command,
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=log if stderr is None else stderr,
                limit=LINE_BYTES,
                cwd=PROJECT,
                env=environment | {"PYTHONPATH": str(PROJECT), "RUST_BACKTRACE": "1"},
            )
        assert self._process.stdout is not None
        async with asyncio.timeout(ANSWER_S):
            first = await self._process.stdout.readline()
        assert first, f"the driver ended before it was ready:\n{self.stderr()}"
        ready = json.loads(first)
        assert ready.pop("protocol", 1) == 2, "the driver is outdated; build it again"
        assert ready == {"ready": True, "library": self.library.name}, first
        self._reading = asyncio.create_task(self._read())

    def begin(self, do: str, **arguments: Any) -> Call:
        """Send a call without waiting for its result."""
        assert self._process is not None
        assert self._process.stdin is not None
        number = next(self._numbers)
        call = {"id": number, "do": do, **arguments}
        future: asyncio.Future[dict[str, Any]] = asyncio.get_running_loop().create_future()
        self._open[number] = (call, future)
        if self.fault:
            self._fail(self.fault)
        else:
            self._process.stdin.write(json.dumps(call).encode() + b"\n")
        return Call(number, call, future)

    @contextlib.contextmanager
    def frozen(self) -> Iterator[None]:
        """Stop the process for the length of the block. Calls that begin meanwhile are read when it wakes."""
        assert self._process is not None
        self._process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._process.send_signal(signal.SIGCONT)

    async def kill(self) -> None:
        """Crash the process, and read what it had already answered."""
        assert self._process is not None
        self._process.kill()
        await self.end()
        self._process = None

    async def _read(self) -> None:
        assert self._process is not None
        assert self._process.stdout is not None
        while line := await self._process.stdout.readline():
            answer = json.loads(line)
            if "fault" in answer:
                self._fail(f"internal error in the {self.library.name} library: {answer['fault']}")
                continue
            found = self._open.pop(answer["id"], None)
            if found is None:
                self._fail(f"the driver answered an unknown call: {line!r}")
            elif not found[1].done():
                found[1].set_result(answer)
        self._fail("the driver exited")

    def _fail(self, fault: str) -> None:
        self.fault = self.fault or fault
        for _, future in self._open.values():
            if not future.done():
                future.set_exception(AssertionError(self.fault))
                future.exception()  # Avoid a "never retrieved" warning.
        self._open.clear()

    async def logged(self, text: str) -> str:
        """Wait for a line with this text, and return the log. A broker's earlier lines are in it too."""
        await until(lambda: "\n" in self.stderr().partition(text)[2], f"{text!r} is logged", ANSWER_S)
        return self.stderr()

    def stderr(self) -> str:
        """Return the end of the driver's standard error."""
        return self._log.read_bytes()[-6000:].decode(errors="replace") if self._log.exists() else ""

    async def end(self) -> int:
        """Close the driver's input and return its exit status."""
        process = self._process
        if process is None:
            return 0
        assert process.stdin is not None
        process.stdin.close()
        try:
            async with asyncio.timeout(ANSWER_S):
                status = await process.wait()
        except TimeoutError:
            process.kill()
            await process.wait()
            raise AssertionError("the driver did not exit after its input closed") from None
        finally:
            if self._reading is not None:
                await asyncio.wait([self._reading], timeout=5)
                self._reading.cancel()
                with contextlib.suppress(asyncio.CancelledError):
                    await self._reading
        return status


class Call:
    """A pending driver call."""

    def __init__(self, number: int, call: dict[str, Any], future: asyncio.Future[dict[str, Any]]) -> None:
        self.number = number
        self._call = call
        self._future = future

    @property
    def done(self) -> bool:
        return self._future.done()

    async def answer(self) -> dict[str, Any]:
        """Return the call's result, or raise CallError."""
        async with asyncio.timeout(ANSWER_S):
            answer = await asyncio.shield(self._future)
        if "error" in answer:
            raise CallError(self._call, answer)
        result: dict[str, Any] = answer["ok"]
        return result

    async def failure(self) -> CallError:
        """Assert that the call fails, and return the error."""
        try:
            result = await self.answer()
        except CallError as error:
            return error
        raise AssertionError(f"{self._call['do']} succeeded: {result}")
