"""A private network with one namespace per machine, and the faults that it can have. Needs root.

Programs on a machine can resolve the names of all machines. Rules that drop or reset packets are nftables input rules,
so they affect both established and new connections, one direction at a time. Slow paths are routed through TUN devices
to a forwarder. Namespace names contain this process's id, so several runs can coexist.
"""

import contextlib
import os
import shutil
import subprocess
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import count
from pathlib import Path

from tests.support.own_network import enter_network

SWITCH = "switch"
"""The machine that has the bridge, and nothing else."""
DEVICE = "slow0"
"""The TUN device of slow paths."""
CUT = "drop"
RESET = "meta l4proto tcp reject with tcp reset"
"""Behaves like a firewall that has forgotten the connection."""
_FOLDER = Path("/run/netns")
_ETC = Path("/etc/netns")
"""`ip netns exec NAME` mounts the files in `NAME/` over those in /etc."""
_PREFIX = "ticketing-test-"


def lost(percent: int) -> str:
    """Return the action that drops this percentage of packets."""
    return f"numgen random mod 100 < {percent} drop"


class Network:
    """Namespaces on one bridge. Rules and slow paths need IPv4."""

    def __init__(self, *, ipv6: bool = False) -> None:
        self._run = f"{os.getpid()}.{next(_numbers)}"
        self._ipv6 = ipv6
        self._addresses: dict[str, str] = {}
        self._rules: defaultdict[str, Counter[tuple[str, str]]] = defaultdict(Counter)
        """By target machine: a reference count for each (source, action) rule."""
        self._slow: Counter[tuple[str, str]] = Counter()

    @property
    def machines(self) -> list[str]:
        return list(self._addresses)

    def address(self, machine: str) -> str:
        return self._addresses[machine]

    def namespace(self, machine: str) -> str:
        return f"{_PREFIX}{self._run}-{machine}"

    def prefix(self, machine: str) -> list[str]:
        """Return the prefix that runs a command on a machine without an intermediate process."""
        return ["ip", "netns", "exec", self.namespace(machine)]

    def etc(self, machine: str) -> Path:
        """Return the directory whose files replace those in /etc on a machine."""
        return _ETC / self.namespace(machine)

    @contextlib.contextmanager
    def inside(self, machine: str) -> Iterator[None]:
        """Run the calling thread on a machine."""
        original = os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)
        try:
            enter(self.namespace(machine))
            yield
        finally:
            enter_network(original)
            os.close(original)

    # --- setup and teardown

    def make(self) -> None:
        remove_left_over()
        _ip("netns", "add", self.namespace(SWITCH))
        self._in(
            SWITCH, "link", "add", "wire", "up", "type", "bridge", "forward_delay", "0", "mcast_snooping", "0"
        )

    def add(self, machine: str) -> None:
        """Connect a new machine, whose name all machines then resolve."""
        number = len(self._addresses) + 1
        self._addresses[machine] = address = f"fd00::{number}" if self._ipv6 else f"10.91.7.{number}"
        _ip("netns", "add", self.namespace(machine))
        self.etc(machine).mkdir(parents=True)
        names = "".join(f"{each} {name}\n" for name, each in self._addresses.items())
        for name in self._addresses:
            (self.etc(name) / "hosts").write_text(
                f"{'::1' if self._ipv6 else '127.0.0.1'} localhost\n{names}"
            )
        self._in(machine, "link", "set", "lo", "up")
        port, switch = f"port{number}", self.namespace(SWITCH)
        self._in(machine, "link", "add", "eth0", "type", "veth", "peer", "name", port, "netns", switch)
        self._in(SWITCH, "link", "set", port, "master", "wire", "up")
        subnet = (f"{address}/64", "nodad") if self._ipv6 else (f"{address}/24",)
        self._in(machine, "addr", "add", *subnet, "dev", "eth0")
        self._in(machine, "link", "set", "eth0", "up")
        # Slow paths make routes asymmetric, which reverse-path filtering would drop.
        with self.inside(machine):
            for where in ("all", "default"):
                Path(f"/proc/sys/net/ipv4/conf/{where}/rp_filter").write_text("0")

    def remove(self) -> None:
        """Delete the namespaces that exist. Their processes must have exited."""
        for machine in (*self._addresses, SWITCH):
            _delete(self.namespace(machine))

    # --- faults

    def cut(self, machine: str) -> None:
        """Disconnect a machine."""
        self._in(machine, "link", "set", "eth0", "down")

    def reconnect(self, machine: str) -> None:
        self._in(machine, "link", "set", "eth0", "up")

    def rule(self, paths: Iterable[tuple[str, str]], action: str) -> None:
        """Apply `CUT`, `RESET` or `lost(…)` to each (source, target) direction."""
        touched = set()
        for source, target in paths:
            self._rules[target][source, action] += 1
            touched.add(target)
        self._apply(touched)

    def remove_rule(self, paths: Iterable[tuple[str, str]], action: str) -> None:
        """Undo one `rule` call. Overlapping faults on the same path stay in effect."""
        touched = set()
        for source, target in paths:
            self._rules[target][source, action] -= 1
            touched.add(target)
        self._apply(touched)

    def slow(self, paths: Iterable[tuple[str, str]]) -> None:
        """Route these directions through the forwarder."""
        for source, target in paths:
            self._slow[source, target] += 1
            if self._slow[source, target] == 1:
                self._route("add", source, target)

    def quick(self, paths: Iterable[tuple[str, str]]) -> None:
        """Undo one `slow` call. Packets in flight still arrive."""
        for source, target in paths:
            self._slow[source, target] -= 1
            if self._slow[source, target] == 0:
                self._route("del", source, target)

    def _route(self, verb: str, source: str, target: str) -> None:
        way = ("dev", DEVICE, "src", self.address(source))
        self._in(source, "route", verb, f"{self.address(target)}/32", *way)

    def _apply(self, targets: Iterable[str]) -> None:
        for target in targets:
            rules = "".join(
                f"; add rule {_CHAIN} ip saddr {self.address(source)} {action}"
                for (source, action), count in self._rules[target].items()
                if count > 0
            )
            # Use one transaction, so that the remaining rules never lapse.
            _run([*self.prefix(target), "nft", f"{_EMPTY_CHAIN}{rules}"])

    # --- commands

    def device_up(self, machine: str) -> None:
        """Bring up the device that the forwarder has created."""
        self._in(machine, "link", "set", DEVICE, "up")

    def _in(self, machine: str, *words: str) -> None:
        _ip("-n", self.namespace(machine), *words)


_numbers = count(1)
_CHAIN = "inet faults arriving"
_HOOK = "{ type filter hook input priority 0; policy accept; }"
_EMPTY_CHAIN = f"add table inet faults; add chain {_CHAIN} {_HOOK}; flush chain {_CHAIN}"


def _ip(*words: str) -> None:
    _run(["ip", *words])


def _run(words: Sequence[str]) -> None:
    subprocess.run(
        words, check=True, capture_output=True, text=True, timeout=60, env={**os.environ, "LC_ALL": "C"}
    )


def remove_left_over() -> None:
    """Delete the namespaces of runs that were killed."""
    for file in _FOLDER.glob(f"{_PREFIX}*"):
        process = file.name.removeprefix(_PREFIX).partition(".")[0]
        if not Path(f"/proc/{process}").exists():
            _delete(file.name)


def _delete(namespace: str) -> None:
    with contextlib.suppress(subprocess.CalledProcessError):
        _ip("netns", "del", namespace)
    shutil.rmtree(_ETC / namespace, ignore_errors=True)


def enter(namespace: str) -> None:
    """Move the calling thread into a namespace."""
    descriptor = os.open(_FOLDER / namespace, os.O_RDONLY | os.O_CLOEXEC)
    try:
        enter_network(descriptor)
    finally:
        os.close(descriptor)


@contextlib.contextmanager
def network(machines: Sequence[str] = (), *, ipv6: bool = False) -> Iterator[Network]:
    """Create a network and always remove it afterwards."""
    made = Network(ipv6=ipv6)
    try:
        made.make()
        for machine in machines:
            made.add(machine)
        yield made
    finally:
        made.remove()
