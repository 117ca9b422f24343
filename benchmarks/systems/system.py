"""The interfaces of a measured system and its clients."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Callable
from typing import Any, ClassVar, Protocol

from benchmarks.systems.processes import ServerProcess


class System(contextlib.AbstractContextManager["System"]):
    """Servers that run between entering and leaving the context."""

    name: ClassVar[str]
    """In results and on the command line."""
    title: ClassVar[str]
    """In tables and plots."""
    promises: ClassVar[str]
    """The system's guarantees, printed beside its results."""
    warm_up_s: ClassVar[float] = 0.0
    """How long it is under load before anything is measured."""
    fifo: ClassVar[bool] = False
    """Whether the system promises FIFO order."""

    def target(self) -> dict[str, Any]:
        """Return the JSON-compatible connection details for a client."""
        raise NotImplementedError

    def leader(self) -> ServerProcess | None:
        """Return the leader's process, if the system reports it."""
        raise NotImplementedError

    def pids(self) -> list[int]:
        """All server processes."""
        raise NotImplementedError

    def interpreter(self) -> str:
        """Return the Python interpreter for its clients."""
        return sys.executable

    def version(self) -> str:
        """Return the server and client versions."""
        return ""


class AsyncClient(Protocol):
    """Acquires and releases on one loop; many calls at a time."""

    style: ClassVar[str] = "async"

    async def open(self) -> None: ...

    async def acquire(self, key: str) -> Any:
        """Acquire a key and return its grant."""
        ...

    async def release(self, grant: Any) -> None: ...

    async def close(self) -> None: ...


class BlockingClient(Protocol):
    """Acquires and releases on threads, one worker each."""

    style: ClassVar[str] = "blocking"

    def open(self) -> None: ...

    def acquire(self, worker: int, key: str) -> Any: ...

    def release(self, grant: Any) -> None: ...

    def close(self) -> None: ...


class CallbackClient(Protocol):
    """A client that uses callbacks, with no future or task per request."""

    style: ClassVar[str] = "callback"

    async def open(self) -> None: ...

    def acquire(self, key: bytes, granted: Callable[[Any], None]) -> None: ...

    def release(self, grant: Any, released: Callable[[], None]) -> None: ...

    async def close(self) -> None: ...


LockFactory = Callable[[str], contextlib.AbstractContextManager[object]]


class ForkedClient(Protocol):
    """A blocking client that is created once, and then connected in each worker process."""

    style: ClassVar[str] = "forked"

    def connect(self) -> contextlib.AbstractContextManager[LockFactory]:
        """Connect, and yield a function that returns the lock for a key."""
        ...
