"""Steps that several tests of whole nodes share."""

import msgspec

from tests.server.node.fake_shell import OWNER, Machine, VirtualCluster
from ticketing.common.units import MS
from ticketing.protocol import frames
from ticketing.server.node.settings import OperatorCommand
from ticketing.server.raft.types import RaftSettings


def voter(machine: Machine) -> bool:
    raft = machine.up.raft
    return raft is not None and raft.configuration.is_voter(raft.me) and not raft.configuration.joint


def moved(cluster: VirtualCluster, place: str, host: str, number: int = 77, generation: int = 0) -> Machine:
    """Create a replacement for a node on another host, as `node replace --host` does."""
    home = next(machine for machine in cluster.machines if machine.spec.name == place)
    addresses = {
        name: getattr(home.spec, name).replace(place, host, 1) for name in ("client", "peer", "admin")
    }
    places = tuple(
        known._replace(**addresses, generation=generation) if known.name == place else known
        for known in home.settings.places
    )
    settings = msgspec.structs.replace(
        home.settings, places=places, permit="", operator_command=OperatorCommand(command_id=f"move {place}")
    )
    return Machine(cluster.world, settings, number)


SMALL_LOG = RaftSettings(log_keep_bytes=2_000)


def hold(cluster: VirtualCluster, keys: range, lease: int = 100) -> None:
    """Acquire these keys."""
    client = cluster.connect(cluster.leader)
    for n in keys:
        client.send(frames.encode_q(0, lease, OWNER + 1 + n, b"k%d" % n))
        cluster.world.run(MS)
    cluster.world.run(50 * MS)
    assert len(client.replies_with(frames.GRANTED_WAITED)) == len(keys)


def write_version(machine, version):
    """Put a cluster version into a machine's file, and reload its node."""
    machine.settings = msgspec.structs.replace(machine.settings, cluster_version=version)
    if machine.node is not None:
        machine.call(lambda: machine.up.reload(machine.settings))
        machine.world.run(MS)


def stop_and_save(machine):
    """Stop a node, and return the format of its saved state."""
    machine.call(lambda: machine.up.begin_stop(force=True))
    machine.world.until(lambda: machine.saved)
    return msgspec.msgpack.decode(machine.saved[0])["format"]
