"""One of the two workers that run a sample. It has its own thread, and stops before each request."""

import ast
import builtins
import re
import threading
from contextlib import ExitStack
from functools import cache
from types import SimpleNamespace

import ticketing

LONG_S = 120
"""For leases, waits and idle limits that must not end by themselves, even on a slow machine."""
LOCK = "lock"
_open_brokers = []
_IDLE_LIMIT = re.compile(r"(session_timeout(?:',| =) '|'1ms' AND '|wait_timeout = (?:CAST\(LEAST\()?)\d+")


class Holder:
    """Runs `run(holder)`, which sets the sample up, calls `begin`, runs the sample and returns its answer."""

    def __init__(self, name, run, *, config, idle_s, changed):
        self.name, self.idle_s = name, idle_s
        self.keys, self.brokers, self.printed = set(), [], []
        self.cleanup = ExitStack()
        self.next_request = self.answer = self.error = None
        self.done = self._stepping = self._free = False
        self._config, self._changed, self._go = config, changed, threading.Semaphore(0)
        self._thread = threading.Thread(target=self._run, args=[run], daemon=True)
        self._thread.start()

    def _run(self, run):
        try:
            with self.cleanup:
                try:
                    self.answer = run(self)
                finally:
                    self._stepping = False
        except BaseException as error:
            self.error = error
        self.done = True
        self._changed.set()

    @property
    def running(self):
        return not (self.next_request or self.done)

    def begin(self):
        self._stepping = True

    def before(self, request):
        """Block until the search lets this request through."""
        if self._stepping and not self._free:
            self.next_request = request
            self._changed.set()
            self._go.acquire()

    def send(self):
        self.next_request = None
        self._go.release()

    def run_freely(self):
        self._free = True
        self.send()

    def join(self):
        self._thread.join(LONG_S)

    def broker(self):
        broker = _Broker.from_config(self._config)
        broker.holder = self
        self.brokers.append(broker)
        _open_brokers.append(broker)
        self.cleanup.callback(_open_brokers.remove, broker)
        self.cleanup.callback(broker.close)
        return broker

    def with_idle_limit(self, source):
        """Change the length of an idle limit in SQL. A sample without one still has none."""
        return _IDLE_LIMIT.sub(rf"\g<1>{self.idle_s}", source)

    def execute(self, source, modules=None, **names):
        """Run published text and return its names. `modules` replaces what it imports, for this holder only.

        If the text awaits at its top level, the result is a coroutine.
        """
        brokers = SimpleNamespace(from_config=self.broker)
        public = {name: getattr(ticketing, name) for name in ticketing.__all__}
        modules = {"ticketing": public | {"TicketBroker": brokers}} | (modules or {})

        def find(name, *arguments):
            return SimpleNamespace(**modules[name]) if name in modules else __import__(name, *arguments)

        replaced = {"__import__": find, "print": lambda *words: self.printed.extend(words)}
        names |= {"__name__": __name__, "__builtins__": vars(builtins) | replaced}
        return eval(_compiled(self.with_idle_limit(source)), names) or names


def idle_limit_of(ticket):
    return next(broker.holder.idle_s for broker in _open_brokers.copy() if broker._runtime is ticket._runtime)


@cache
def _compiled(source):
    return compile(source, "<sample>", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)


class _Broker(ticketing.TicketBroker):
    """Its leases are long, so no extension tells a holder of its loss. Only the store can refuse that holder."""

    def _options(self, keys, options):
        self.holder.keys.update(keys)
        self.holder.before(LOCK)
        return options | {"lease": LONG_S} | ({"wait": LONG_S} if options.get("wait") else {})

    def lock(self, key, **options):
        return super().lock(key, **self._options([key], options))

    def lock_all(self, keys, **options):
        return super().lock_all(keys, **self._options(keys, options))

    def semaphore(self, key, limit, **options):
        return super().semaphore(key, limit, **self._options([key], options))
