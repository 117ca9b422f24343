"""Steps that add hosts to a cluster of whole nodes."""

import msgspec

from tests.server.node.fake_shell import Machine, VirtualCluster
from ticketing.common.units import MS, SECOND
from ticketing.server.node.errors import CannotError
from ticketing.server.node.settings import NodeList, NodeSpec, OperatorCommand, cluster_digest

WHO = {"who": "kim", "why": "a test"}


def formed(count=3):
    cluster = VirtualCluster(count)
    for machine in cluster.machines:
        configure(machine, machine.settings.node_list)
    cluster.start()
    cluster.settle()
    cluster.world.run(SECOND)
    return cluster


def configure(machine, nodes):
    digest = cluster_digest(nodes.nodes, delta_ms=500, first_token=0)
    machine.settings = msgspec.structs.replace(
        machine.settings, places=nodes.nodes, generation=nodes.generation, cluster=digest
    )


def spec_at(name, host, generation):
    return NodeSpec(name, f"{host}:5225", f"{host}:6225", f"{host}:7225", generation)


def install(cluster, name, nodes, command_id=""):
    """Return a new machine with an empty disk."""
    command = OperatorCommand(command_id=command_id) if command_id else None
    settings = msgspec.structs.replace(
        cluster.machines[0].settings, place=name, places=nodes.nodes, permit="", operator_command=command
    )
    blank = {"earlier_domain": "", "earlier_first_token": 0, "earlier_formed_token": 0, "stored_nodes": None}
    machine = Machine(cluster.world, msgspec.structs.replace(settings, **blank), len(cluster.machines))
    configure(machine, nodes)
    cluster.machines.append(machine)
    return machine


def in_use(machine):
    return machine.up.local.settings.node_list


def votes(machine):
    raft = machine.node and machine.node.raft
    return bool(raft) and raft.me in raft.committed_configuration.voters and not raft.configuration.joint


def running(cluster):
    return [machine for machine in cluster.machines if machine.node is not None]


def command(cluster, name, *arguments, **options):
    """Run an admin command on the leader, retrying as the admin client does."""
    for _ in range(20):
        cluster.world.until(cluster.serving)
        leader = cluster.leader
        try:
            return getattr(leader.up.operations, name)(*arguments, **WHO, **options)
        except CannotError as error:
            if error.code != "no_leader":
                raise
        finally:
            leader.end_iteration()
        cluster.world.run(200 * MS)
    raise AssertionError("no stable leader")


def plan_growth(cluster, names="de"):
    nodes = in_use(cluster.leader)
    added = [spec_at(name, f"{name}{nodes.generation}", nodes.generation + 1) for name in names]
    command(cluster, "resize", added, (), generation=nodes.generation + 1)
    return [install(cluster, name, NodeList(nodes.generation, (*nodes.nodes, *added))) for name in names]
