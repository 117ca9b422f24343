"""A seller runs its library's fenced block on command. One seller serves all the drivers of a library.

A command is an object whose `do` is one of the names below. The seller reports objects with an `event`.

Between sales, it answers `ok`, with an `error` if the command raised one:

- `open {driver, url, config, query_timeout_ms?, pgbouncer?}` closes the previous database and connects. A pool has one
  connection, so a leak stops the next sale. `config` is the broker's client.toml.
- `query {sql}` runs a statement in the driver's own transaction, and adds the first column as `value`. It may add a
  `state` with the driver's client-side settings, which a sale must not change either.
- `write {sql}` runs a statement as a program does outside a block. It commits only if the driver was opened without
  autocommit, so the write is lost if a sale has left autocommit off or a transaction open.
- `reconnect` makes the same connection object work again after a loss. Only a driver that `reconnects` gets it.
- `outer_begin {sql}` runs a statement in a transaction of the program's own. Sales get that connection until
  `outer_commit`. Without a pool, this command also comes while a sale waits for its lock.

`sell {keys, limit?, weight?, shared?, lease_ms?, idle_ms?, hook?}` starts the block. The default lease is 250 s.
Without `idle_ms` the block gets no option, and 0 chooses no idle limit. The body reports `working {token}`, and the end
of the call is `ended {error?, status?}`. The error's text includes its types, notes and causes.
The hooks `fail_before_commit` and `fail_after_commit` raise "hook failed", and `spoil_before_commit` ignores the error
of `SELECT * FROM missing`. The body obeys these steps, and the seller drops those that come after its end:

- `sql {sql, swallow?}` reports `ran`. An error leaves the body, unless `swallow` is set.
- `commit` and `rollback` call the driver's method, and report `ran`.
- `ping` calls the method that checks the connection and reconnects, and reports `ran`. Only a driver that `pings`
  gets it.
- `return` ends the body. `fail` raises "sold out", and `panic` does so in a way that ordinary handlers do not catch.

At any time, it answers `ok` to these:

- `interrupt {how}` delivers a `cancel`, a `timeout` or a `signal` to the call.
- `extend` extends the ticket, which reveals a loss.
"""

import contextlib
import json
import queue
import subprocess
import threading
from dataclasses import dataclass, field
from typing import Literal

PATIENCE_S = 30


@dataclass(frozen=True)
class Driver:
    """One way in which a seller reaches a database."""

    name: str
    database: str = "postgresql"
    """One of "postgresql", "mysql", "mariadb" and "sqlite". MariaDB's URL also starts with `mysql:`."""
    pooled: bool = False
    """Whether the block takes its connection from a pool."""
    added_trips: int = 1
    """The most round trips that the block may add to the driver's own transaction, with an idle limit."""
    lacks: dict[str, str] = field(default_factory=dict)
    """The features and scenarios that the driver cannot run, each with the reason."""
    signals: tuple[str, ...] = ("signal",)
    """The interrupts that arrive as signals, and so cannot wait for a commit."""
    options: dict[str, object] = field(default_factory=dict)
    """Further fields of every `sell`, for the options that only this library's block has."""
    in_ci: Literal["all", "short", "none"] = "all"
    """The scenarios that CI runs. The others are marked `exhaustive`."""
    reconnects: bool = False
    """Whether a program can go on with its connection object after a loss. Such a driver may remember settings."""
    pings: bool = False
    """Whether a program can also ask for that inside the block."""


class Seller:
    """A subclass implements `send`, and puts what it reports on `events`."""

    def __init__(self):
        self.events = queue.Queue()
        self._unread = []

    def send(self, command):
        """Deliver a command without waiting for its result."""
        raise NotImplementedError

    def run(self, scenario):
        """Call `scenario`. A seller that needs the main thread calls it on another."""
        scenario()

    def reset(self):
        """Forget a failed scenario, so that it does not fail the next."""
        self.events, self._unread = queue.Queue(), []

    def tell(self, do, **arguments):
        self.send({"do": do, **arguments})

    def peek(self, *kinds, within_s=0):
        """Return the first event of these kinds without consuming it, or None."""
        while not (found := [event for event in self._unread if event["event"] in kinds]):
            try:
                self._unread.append(self.events.get(timeout=within_s))
            except queue.Empty:
                return None
            assert self._unread[-1]["event"] != "exited", "the seller has exited"
        return found[0]

    def hear(self, *kinds):
        event = self.peek(*kinds, within_s=PATIENCE_S)
        assert event, f"the seller reported none of {kinds}, only {self._unread}"
        self._unread.remove(event)
        return event

    def ask(self, do, **arguments):
        self.tell(do, **arguments)
        answer = self.hear("ok")
        assert not answer.get("error"), f"{do} failed"
        return answer


class ProcessSeller(Seller):
    """A process that reads commands and prints events as JSON lines. `options` go to `subprocess.Popen`."""

    def __init__(self, command, **options):
        super().__init__()
        self._command, self._options = command, options

    def __enter__(self):
        self.process = subprocess.Popen(
            self._command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, encoding="utf-8", **self._options
        )
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()
        self._reader.join()
        with contextlib.suppress(BrokenPipeError):
            self.process.stdin.close()

    def send(self, command):
        print(json.dumps(command), file=self.process.stdin, flush=True)

    def reset(self):
        self.__exit__()
        super().reset()
        self.__enter__()

    def _read(self):
        with self.process.stdout as lines:
            for line in lines:
                if line.startswith('{"'):
                    self.events.put(json.loads(line))
        self.events.put({"event": "exited"})
