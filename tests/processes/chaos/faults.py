"""One function per kind of fault. Each injects its fault, waits for the planned time and then undoes it."""

import asyncio
import contextlib
import shutil
import signal
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping
from pathlib import Path
from random import Random

from tests.processes.chaos.cluster import FOLDER
from tests.processes.chaos.machines import Machine
from tests.processes.chaos.plan import Fault
from tests.support.namespaces import CUT, RESET, lost
from tests.support.waiting import until
from ticketing.server.raft.quorum import majority
lazy from tests.processes.chaos.nemesis import Nemesis

STOP_S = 120.0
"""The stop timeout of the shipped systemd unit, plus the longest pause that can interrupt a stop."""
REJOIN_S = 10.0
"""A restarted process becomes a voter within this time, unless other faults prevent it."""
RECOVERS_S = 120.0
"""The workload's longest lease plus 15 s, after the longest fault that can overlap a power cut."""
BAD_DELAY_MS = 40
BAD_LOSS = 5
"""At or above this delay or loss, two machines do not count as connected."""


class Skipped(Exception):  # noqa: N818
    """The planned fault is not possible in the cluster's current state."""


async def kill(nemesis: Nemesis, fault: Fault) -> None:
    """Kill a node with SIGKILL and restart it later."""
    await _killed(nemesis, nemesis.victim(fault), fault.for_s)


async def kill_two(nemesis: Nemesis, fault: Fault) -> None:
    """Kill two of five nodes at once."""
    first = nemesis.victim(fault)
    second = Random(fault.params["draw"]).choice([one for one in nemesis.living() if one is not first])
    await asyncio.gather(_killed(nemesis, first, fault.for_s), _killed(nemesis, second, fault.for_s / 2))


async def kill_twice(nemesis: Nemesis, fault: Fault) -> None:
    """Kill a node, then kill its successor while it rejoins."""
    machine = nemesis.victim(fault)
    await _killed(nemesis, machine, 0.0)
    await asyncio.sleep(fault.for_s)
    await _killed(nemesis, machine, 0.0)


async def _killed(nemesis: Nemesis, machine: Machine, for_s: float) -> None:
    machine.wanted = False
    machine.kill()
    nemesis.changed()
    await asyncio.sleep(for_s)
    if not machine.running:
        machine.start()


async def power_cut(nemesis: Nemesis, fault: Fault) -> None:
    """Kill every node, and keep a minority away until the others serve. That minority may be cut off instead."""
    cluster, rng, first = nemesis.cluster, Random(fault.params["draw"]), nemesis.victim(fault)
    others = [machine for machine in nemesis.living() if machine is not first]
    absent = [first, *rng.sample(others, rng.randrange(cluster.nodes // 2))]
    paths = _both([machine.name for machine in absent], [machine.name for machine in cluster.node_hosts])
    cut = asyncio.create_task(_cut(nemesis, paths, RECOVERS_S))
    try:
        for machine in nemesis.living():
            if machine not in absent or not fault.params["survivors"]:
                machine.wanted = False
                machine.kill()
        nemesis.changed()
        await asyncio.sleep(2)  # Until then, a poll may still show the old leader.
        present, began = [machine for machine in others if machine not in absent], time.monotonic()
        for machine in present:
            machine.start()
        serves = await cluster.until(lambda _seen: cluster.leader() in present, RECOVERS_S)
        assert serves, f"{present} did not recover within {RECOVERS_S:g} s"
        nemesis.note(f"recovered without {absent} after {time.monotonic() - began:.1f} s")
        await asyncio.sleep(min(fault.for_s, 5.0))
    finally:
        cut.cancel()


async def stop(nemesis: Nemesis, fault: Fault) -> None:
    """Stop any number of nodes cleanly, and start them again once all have exited."""
    first = nemesis.victim(fault)
    others = [machine for machine in nemesis.living() if machine is not first]
    machines = [first, *Random(f"{fault}").sample(others, min(len(others), fault.params["count"] - 1))]
    for machine in machines:
        machine.wanted = False
        machine.signal(signal.SIGTERM, "stopped")
        if fault.params["at_once"]:
            machine.signal(signal.SIGINT, "without approval")  # A second SIGTERM could merge with the first.
    nemesis.changed()
    await until(lambda: not any(machine.running for machine in machines), f"{machines} stop", STOP_S)
    nemesis.note(f"{machines} have stopped")
    await asyncio.sleep(fault.for_s)
    for machine in machines:
        machine.start()


async def pause(nemesis: Nemesis, fault: Fault) -> None:
    """Pause a node with SIGSTOP."""
    await _paused(nemesis, [nemesis.victim(fault)], fault.for_s)


async def pause_majority(nemesis: Nemesis, fault: Fault) -> None:
    """Pause a majority, so that nothing can be granted."""
    living = nemesis.living()
    if not living:
        raise Skipped("no node is running")
    rng = Random(fault.params["draw"])
    await _paused(nemesis, rng.sample(living, majority(len(living))), fault.for_s)


async def _paused(nemesis: Nemesis, machines: list[Machine], for_s: float) -> None:
    try:
        for machine in machines:
            machine.pause()
        nemesis.changed()
        await asyncio.sleep(for_s)
    finally:
        for machine in machines:
            machine.resume()
        nemesis.changed()


# --- the network


async def _with_rule(
    nemesis: Nemesis, paths: Iterable[tuple[str, str]], rule: str, for_s: float, *, bad: bool = True
) -> None:
    """Apply a packet rule to these paths. With `bad`, their ends count as disconnected meanwhile."""
    made = list(paths)
    try:
        nemesis.network.rule(made, rule)
        if bad:
            nemesis.bad_paths.update(made)
        nemesis.changed()
        await asyncio.sleep(for_s)
    finally:
        nemesis.network.remove_rule(made, rule)
        if bad:
            nemesis.bad_paths.subtract(made)
        nemesis.changed()


async def _cut(nemesis: Nemesis, paths: Iterable[tuple[str, str]], for_s: float) -> None:
    await _with_rule(nemesis, paths, CUT, for_s)


def _both(ones: Iterable[str], others: Iterable[str]) -> list[tuple[str, str]]:
    others = list(others)
    return [path for one in ones for other in others if one != other for path in ((one, other), (other, one))]


async def halves(nemesis: Nemesis, fault: Fault) -> None:
    """Partition the nodes and clients into two sides."""
    rng = Random(fault.params["draw"])
    names = [machine.name for machine in nemesis.cluster.node_hosts]
    rng.shuffle(names)
    small = names[: len(names) // 2]
    programs = [client.name for client in nemesis.clients if rng.random() < 0.3]
    rest = [name for name in nemesis.everybody() if name not in (*small, *programs)]
    await _cut(nemesis, _both([*small, *programs], rest), fault.for_s)


async def isolated(nemesis: Nemesis, fault: Fault) -> None:
    """Cut one node off from all other machines."""
    machine = nemesis.victim(fault)
    await _cut(nemesis, _both([machine.name], nemesis.everybody()), fault.for_s)


async def leader_without_peers(nemesis: Nemesis, fault: Fault) -> None:
    """The leader is cut from its peers, but not from its clients."""
    leader = nemesis.leader()
    await _cut(
        nemesis, _both([leader.name], [machine.name for machine in nemesis.cluster.node_hosts]), fault.for_s
    )


async def one_way(nemesis: Nemesis, fault: Fault) -> None:
    """Drop all of one node's incoming packets, or all of its outgoing ones."""
    machine = nemesis.victim(fault)
    others = [name for name in nemesis.everybody() if name != machine.name]
    paths = [(name, machine.name) if fault.params["deaf"] else (machine.name, name) for name in others]
    await _cut(nemesis, paths, fault.for_s)


async def one_link(nemesis: Nemesis, fault: Fault) -> None:
    """Cut the link between two nodes only."""
    one, other = nemesis.pair(fault)
    await _cut(nemesis, _both([one.name], [other.name]), fault.for_s)


async def clients_cut(nemesis: Nemesis, fault: Fault) -> None:
    """Cut some clients off from the leader only."""
    leader = nemesis.leader()
    programs = nemesis.some_clients(fault.params["draw"])
    await _cut(nemesis, _both([leader.name], [client.name for client in programs]), fault.for_s)


def _paths(nemesis: Nemesis, fault: Fault) -> list[tuple[str, str]]:
    """Return one link, or all links of a node including those to clients."""
    one, other = nemesis.pair(fault)
    return _both([one.name], nemesis.everybody() if fault.params.get("wide") else [other.name])


async def _slow(nemesis: Nemesis, fault: Fault, *, bad: bool, **path: float | bool) -> None:
    made = _paths(nemesis, fault)
    try:
        for source, target in made:
            nemesis.slow_path(source, target, **path)
        nemesis.network.slow(made)
        if bad:
            nemesis.bad_paths.update(made)
        nemesis.changed()
        await asyncio.sleep(fault.for_s)
    finally:
        nemesis.network.quick(made)
        if bad:
            nemesis.bad_paths.subtract(made)
        nemesis.changed()


async def delay(nemesis: Nemesis, fault: Fault) -> None:
    """Delay packets without reordering them."""
    params = fault.params
    bad = params["delay_ms"] >= BAD_DELAY_MS
    await _slow(nemesis, fault, bad=bad, delay_ms=params["delay_ms"], jitter_ms=params["jitter_ms"])


async def reordering(nemesis: Nemesis, fault: Fault) -> None:
    """Reorder and duplicate packets."""
    milliseconds = fault.params["delay_ms"]
    await _slow(
        nemesis,
        fault,
        bad=True,
        delay_ms=milliseconds,
        jitter_ms=milliseconds,
        in_order=False,
        twice=fault.params["twice"],
    )


async def narrow(nemesis: Nemesis, fault: Fault) -> None:
    """Limit the bandwidth and drop the excess."""
    await _slow(nemesis, fault, bad=True, delay_ms=1, jitter_ms=0, bytes_per_s=fault.params["bytes_per_s"])


async def loss(nemesis: Nemesis, fault: Fault) -> None:
    """Drop a share of the packets."""
    percent = fault.params["percent"]
    await _with_rule(nemesis, _paths(nemesis, fault), lost(percent), fault.for_s, bad=percent >= BAD_LOSS)


async def resets(nemesis: Nemesis, fault: Fault) -> None:
    """Reset every active connection of a node."""
    machine = nemesis.victim(fault)
    paths = [(name, machine.name) for name in nemesis.everybody() if name != machine.name]
    await _with_rule(nemesis, paths, RESET, fault.for_s)


# --- clocks


async def clock_step(nemesis: Nemesis, fault: Fault) -> None:
    """Step one wall clock, and step it back later."""
    await _clocks_set(nemesis, {nemesis.victim(fault): fault.params["offset_s"]}, fault.for_s)


async def clocks_apart(nemesis: Nemesis, fault: Fault) -> None:
    """Spread all wall clocks apart, which closes the gate."""
    node_hosts = nemesis.cluster.node_hosts
    offset_s = fault.params["offset_s"]
    ahead = {machine: offset_s * number for number, machine in enumerate(node_hosts)}
    await _clocks_set(nemesis, ahead, fault.for_s)


async def _clocks_set(nemesis: Nemesis, offsets: dict[Machine, float], for_s: float) -> None:
    try:
        for machine, offset_s in offsets.items():
            machine.set_clock(offset_s)
        nemesis.changed()
        await asyncio.sleep(for_s)
    finally:
        for machine in offsets:
            machine.set_clock(0.0)
        nemesis.changed()


async def slow_clock(nemesis: Nemesis, fault: Fault) -> None:
    """Restart a node with slow clocks and try to make it the leader."""
    machine = nemesis.victim(fault)
    machine.wanted = False
    machine.kill()
    machine.start(rate=fault.params["rate"])
    nemesis.changed()
    try:
        cluster = nemesis.cluster
        await cluster.until(lambda seen: seen.leader is not None and cluster.votes(machine), REJOIN_S)
        leader = cluster.leader()
        if leader is not None and leader is not machine:
            await cluster.post(leader, "/v1/transfer", {"to": machine.node_name, "reason": "chaos"})
        await asyncio.sleep(fault.for_s)
    finally:
        machine.kill()
        if nemesis.active:
            machine.start()
        nemesis.changed()


# --- operators


async def transfer(nemesis: Nemesis, fault: Fault) -> None:
    """Transfer leadership twice."""
    for _ in range(2):
        await nemesis.cluster.post(nemesis.leader(), "/v1/transfer", {"to": None, "reason": "chaos"})
        await asyncio.sleep(min(fault.for_s, 3.0))


async def rolling_restart(nemesis: Nemesis, fault: Fault) -> None:
    """Run a supervised rolling restart."""
    # The supervisor restarts each node after its clean exit.
    words = ("node", "restart", "--rolling", "--supervised", "--reason", "chaos")
    with contextlib.ExitStack() as causes:
        for machine in nemesis.cluster.node_hosts:
            causes.enter_context(machine.may_end("rolling restart"))
        ended = await nemesis.cluster.run(*words, within_s=240)
    nemesis.note(f"rolling restart ended with {ended.status}")


async def replace(nemesis: Nemesis, fault: Fault) -> None:
    """Simulate a lost disk: replace a node on the same host."""
    machine = nemesis.victim(fault)
    machine.wanted = False
    machine.kill()
    nemesis.changed()
    await _replaced(nemesis, machine, machine)


async def move(nemesis: Nemesis, fault: Fault) -> None:
    """Move a running node to the spare host."""
    spare = nemesis.spare()
    await _replaced(nemesis, nemesis.victim(fault), spare)


async def resize(nemesis: Nemesis, fault: Fault) -> None:
    """Go from three nodes to five, or back. The power may fail right afterwards."""
    cluster, grows = nemesis.cluster, nemesis.cluster.nodes == 3
    if grows:
        hosts = [machine for machine in cluster.machines.values() if machine.node_name is None][:2]
        words = ("--nodes=5", *(f"--host={machine.address}" for machine in hosts))
        await _repeated(nemesis, "resize", *words, "--yes", "--no-wait")
        for number, machine in enumerate(hosts, start=4):
            machine.receive(f"node-{number}", _prepared(nemesis, f"node-{number}"))
            machine.start()
    else:
        hosts = cluster.node_hosts[3:]
        words = ("--nodes=3", *(f"--remove={machine.node_name}" for machine in hosts))
        for machine in hosts:
            machine.causes.append("replaced")
    await _repeated(nemesis, "resize", *words, "--yes")
    cluster.nodes = 5 if grows else 3
    for machine in () if grows else hosts:
        await _finish_move(nemesis, machine)
    if fault.params["power_cut"]:
        # A node that another fault keeps from storing the new roster would not count.
        await _repeated(nemesis, "status", "--check")
        await power_cut(nemesis, fault)


async def _repeated(nemesis: Nemesis, *words: str) -> None:
    for _ in range(40):
        if (await nemesis.cluster.run(*words)).status == 0:
            return
        await asyncio.sleep(2)
    raise AssertionError(nemesis.cluster.failed_commands[-1])


async def _replaced(nemesis: Nemesis, old: Machine, new: Machine) -> None:
    """Follow the runbook. Other faults can interrupt the command, so repeat it as an operator would."""
    cluster = nemesis.cluster
    node_name = old.node_name
    assert node_name is not None
    number = node_name.removeprefix("node-")
    words = ("node", "replace", "--node", number, "--reason", "chaos", "--yes")
    host = () if old is new else ("--host", new.address)
    for _ in range(20):
        if (await cluster.run(*words, *host, "--no-wait", within_s=60)).status == 0:
            break
        await asyncio.sleep(1)
    else:
        if old is new:
            old.start()  # its folder is still intact
        raise Skipped(f"{node_name} could not be announced: {cluster.failed_commands[-1]}")
    folder = _prepared(nemesis, node_name)
    if old is not new:
        # The swap removes the old process, which must not be restarted.
        old.causes.append("replaced")
    new.receive(node_name, folder)
    new.start()
    nemesis.moving = old if old is not new else None
    try:
        for _ in range(6):
            if (await cluster.run(*words, *host, within_s=60)).status == 0:
                break
        else:
            raise AssertionError(f"{node_name} was not replaced: {cluster.failed_commands[-1]}")
        if old is not new:
            await _finish_move(nemesis, old)
    finally:
        nemesis.moving = None


def _prepared(nemesis: Nemesis, node_name: str) -> Path:
    folders = (nemesis.cluster.config / "replacements").glob(f"{node_name}-*")
    return max(folders, key=lambda path: int(path.name.split("-")[-1]))


async def _finish_move(nemesis: Nemesis, old: Machine) -> None:
    """Wait for the old process to exit, then give every host the configuration with the new address."""
    await until(lambda: not old.running, f"{old} ends", 60)
    old.give_up()
    for machine in nemesis.cluster.node_hosts:
        source = nemesis.cluster.home / FOLDER / str(machine.node_name) / "node.toml"
        if source.exists():
            _copy(source, machine.home / "node.toml")


def _copy(source: Path, target: Path) -> None:
    shutil.copyfile(source, target)
    target.chmod(0o600)


# --- limits


async def few_files(nemesis: Nemesis, fault: Fault) -> None:
    """Leave a node almost no file descriptors. A process that is not yet a member cannot save its state and exits."""
    machine = nemesis.victim(fault)
    votes = nemesis.cluster.votes(machine)
    with contextlib.nullcontext() if votes else machine.may_end("cannot keep its record"):
        await _limited(nemesis, machine, fault.for_s, lambda: machine.limit_files(fault.params["headroom"]))


async def little_memory(nemesis: Nemesis, fault: Fault) -> None:
    """Leave a node almost no memory."""
    machine = nemesis.victim(fault)
    with machine.may_end("out of memory"):
        await _limited(nemesis, machine, fault.for_s, lambda: machine.limit_memory(fault.params["headroom"]))


async def _limited(nemesis: Nemesis, machine: Machine, for_s: float, limit: Callable[[], None]) -> None:
    try:
        limit()
        nemesis.changed()
        await asyncio.sleep(for_s)
    finally:
        machine.lift_limits()
        nemesis.changed()


# --- clients


async def client_killed(nemesis: Nemesis, fault: Fault) -> None:
    """Kill some clients and restart them later."""
    hit = nemesis.some_clients(fault.params["draw"])
    for client in hit:
        client.wanted = False
        client.kill()
    try:
        await asyncio.sleep(fault.for_s)
    finally:
        for client in hit:
            if nemesis.active and not client.running:
                client.start()


async def client_paused(nemesis: Nemesis, fault: Fault) -> None:
    """Pause some clients while they hold locks."""
    hit = nemesis.some_clients(fault.params["draw"])
    try:
        for client in hit:
            client.pause()
        nemesis.changed()
        await asyncio.sleep(fault.for_s)
    finally:
        for client in hit:
            client.resume()
        nemesis.changed()


FAULTS: Mapping[str, Callable[[Nemesis, Fault], Awaitable[None]]] = {
    function.__name__: function
    for function in (
        kill,
        kill_two,
        kill_twice,
        power_cut,
        resize,
        stop,
        pause,
        pause_majority,
        halves,
        isolated,
        leader_without_peers,
        one_way,
        one_link,
        clients_cut,
        delay,
        reordering,
        loss,
        narrow,
        resets,
        clock_step,
        clocks_apart,
        slow_clock,
        replace,
        move,
        rolling_restart,
        few_files,
        little_memory,
        transfer,
        client_killed,
        client_paused,
    )
} | {"pause_long": pause}
