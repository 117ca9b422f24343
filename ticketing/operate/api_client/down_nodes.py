"""Tell a node that is down from one that only this machine cannot reach, so that each gets the right advice."""

from collections.abc import Sequence

from ticketing.operate.api_client.client import Reply, statuses_of
from ticketing.protocol.reports.diagnosis import cut_off_nodes, misses
from ticketing.protocol.reports.models import NodeStatus


def down_nodes(replies: Sequence[Reply]) -> set[str]:
    """Return the nodes that neither this machine nor a responding node can reach. That takes one such witness."""
    witnesses = statuses_of(replies)
    return {
        reply.name
        for reply in replies
        if reply.error is not None and reply.error.code == "unreachable"
        if witnesses and all(misses(witness, reply.name) for witness in witnesses)
    }


def absent_nodes(replies: Sequence[Reply]) -> set[str]:
    """Return the nodes that are down or cut off, which explains their missing links and clock measurements."""
    return down_nodes(replies).union(cut_off_nodes(statuses_of(replies)))


def hidden_nodes(replies: Sequence[Reply]) -> set[str]:
    """Return the nodes that give this machine no status, although another node hears from them."""
    return {
        reply.name
        for reply in replies
        if reply.status is None and any(_hears(witness, reply.name) for witness in statuses_of(replies))
    }


def _hears(witness: NodeStatus, name: str) -> bool:
    linked = witness.raft.member(name).linked or name in witness.links.formats
    return linked and not misses(witness, name)


def down_addresses(replies: Sequence[Reply]) -> set[str]:
    """Return the client and admin addresses of the nodes that are down."""
    down = down_nodes(replies)
    return {reply.address for reply in replies if reply.name in down} | {
        node.client
        for status in statuses_of(replies)
        for node in (*status.raft.members, *status.membership.node_list.nodes)
        if node.place in down and node.client
    }


def hidden_remedy(name: str) -> str:
    """Return the advice for a node that only this machine cannot reach."""
    return f"other nodes reach {name}, so check its address in admin.toml and the firewall of its admin port"
