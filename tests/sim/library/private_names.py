"""Every private name of CPython or of the library that these runs replace or use. Check here after an upgrade."""

import asyncio
import contextlib
import itertools
import selectors
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager

from ticketing import TicketBroker
from ticketing.client import broker
from ticketing.client.net import domain, pool, resolver, socket_transport
from ticketing.client.net.requests import Retryable
from ticketing.client.net.session import Session
from ticketing.client.options.settings import Settings
from ticketing.client.runtime import background, runtime
from ticketing.client.runtime.open_work import Candidate
from ticketing.client.system import reporter, stalls, threads


def _replace(owner: object, name: str, value: object) -> None:
    """Python would accept a name that is gone, and the run would then use the real system without a word."""
    assert hasattr(owner, name), (
        f"{owner!r} no longer has `{name}`: update tests/sim/library/private_names.py"
    )
    setattr(owner, name, value)


# --- CPython


@contextlib.contextmanager
def outside_the_running_loop() -> Iterator[None]:
    """Let other virtual threads run. asyncio keeps the loop and the task for each real thread, which they share."""
    loop = asyncio._get_running_loop()
    task = asyncio.current_task(loop) if loop else None
    if task:
        asyncio._leave_task(loop, task)
    asyncio._set_running_loop(None)
    yield
    asyncio._set_running_loop(loop)
    if task:
        asyncio._enter_task(loop, task)


def keys_of(selector: selectors.SelectSelector) -> Iterable[selectors.SelectorKey]:
    """Return `selector.get_map().values()` without its cost, which every iteration of a loop would pay."""
    return selector._fd_to_key.values()


# --- The library


def replace_threads(
    monotonic: Callable, sleep: Callable, start_thread: Callable, new_lock: Callable, look_up: Callable
) -> None:
    """Replace what the library binds at import, or takes from below the standard modules because of gevent."""
    _replace(background._Loop, "time", staticmethod(monotonic))
    _replace(stalls, "_sleep", sleep)
    _replace(background, "start_thread", start_thread)
    _replace(resolver, "start_thread", start_thread)
    _replace(background, "native_lock", new_lock)
    _replace(threads, "native_lock", new_lock)
    _replace(resolver, "_look_up", look_up)
    # The library's version closes a real socket.
    _replace(socket_transport, "_close_with", lambda _owner, _socket: None)
    # Log records and events are delivered at once, and not by a thread of their own.
    _replace(reporter.Reporter, "submit", lambda _self, callback: callback())


def replace_module_locks(new_lock: Callable[[], AbstractContextManager]) -> None:
    for lock in (broker._starting, runtime._attaching, domain._switching):
        _replace(lock, "held", new_lock())


def follow_all_hints() -> None:
    """Let brokers dial a leader that they were not told of, as they do with verified TLS."""
    _replace(pool, "verified", lambda _tls: True)


# --- What would differ between two runs of one seed


class _NumberedTask(asyncio.Task):
    _numbers = itertools.count()

    def __init__(self, *arguments, **options) -> None:
        self._number = next(self._numbers)
        super().__init__(*arguments, **options)

    def __hash__(self) -> int:
        return self._number


class _OrderedSet(dict):
    def add(self, item: object) -> None:
        self[item] = None

    def discard(self, item: object) -> None:
        self.pop(item, None)


def make_repeatable() -> None:
    """Remove the process ID from the wire, and memory addresses from the order of sets."""
    _replace(Settings, "hello", lambda self: self.name.encode())
    _replace(asyncio.tasks, "Task", _NumberedTask)
    _replace(Session, "__hash__", lambda _self: 0)
    _replace(Candidate, "__hash__", lambda _self: 0)
    _replace(Retryable, "__hash__", lambda self: hash(self.ident))


def make_broker_repeatable(new: TicketBroker) -> None:
    _replace(new._domains, "listeners", _OrderedSet())
