"""Keep the newest node list, pass it on, and keep retired installations out.

Invariant: a node passes on, stores and judges by *settled* lists only. A list is settled once the membership change
that made it is committed, or once an operator has written it for a cluster without a leader. The configuration of a
node that has yet to join is not settled, because its change can still be undone.

A list has a generation, and so has each *installation* in it, which is one directory of a node. For example, take a
cluster with list 7, whose operator prepares a new node-2 of generation 8:

- The new node's file has list 7, but its own entry has generation 8. That list is not settled, so it is never sent.
- If the change commits, every node learns list 8. It retires the old node-2, which exits.
- If it is undone, they learn a newer list that still has the old node-2. That one retires the new node.

The list outlives processes and domains, which the replicated state does not.
"""

from collections.abc import Callable
from typing import NamedTuple

import msgspec

from ticketing.common.units import MS, SECOND
from ticketing.protocol.fields import address_problem
from ticketing.protocol.reports.audit import Code
from ticketing.protocol.reports.models import AuditAction
from ticketing.protocol.reports.platforms import Platform
from ticketing.protocol.reports.remedies import RemoveInstallation
from ticketing.server.node.peers.framing import PeerKind
from ticketing.server.node.peers.handshake import LinkIdentity
from ticketing.server.node.peers.links import Peers
from ticketing.server.node.settings import NODES, SIZES, NodeList, NodeSettings
from ticketing.server.node.shell import Shell
from ticketing.server.node.state.local import LocalProcess

REPEAT_NS = 2 * SECOND
LEADERLESS_NS = 3 * SECOND
"""Longer than an election, which reopening the links would disturb."""
HAND_OVER_NS = 6 * SECOND
"""How long after its start a retired process stays up, unless it is a member. After a power cut it may have the only
copy of the list, and the other nodes start at about the same time.
"""
ATTEMPTS_MAX = 16
ATTEMPTS_KEPT_NS = 24 * 3600 * SECOND

_decoder = msgspec.msgpack.Decoder(NodeList)


class Attempts(NamedTuple):
    """The connection attempts of one retired installation."""

    name: str
    address: str
    generation: int
    total: int
    last_ms: int
    last_ns: int


def list_problem(nodes: NodeList) -> str | None:
    """Return why a cluster cannot have these nodes, or None."""
    if len(nodes.nodes) not in SIZES:
        return f"a cluster has 3 or 5 nodes, not {len(nodes.nodes)}"
    users: dict[str, str] = {}
    for spec in nodes.nodes:
        if not 0 < len(spec.name) <= 64 or nodes.names.count(spec.name) > 1:
            return f"the node name {spec.name!r} is empty, too long or used twice"
        addresses = [spec.client, spec.peer]
        if spec.admin:
            addresses.append(spec.admin)
        for address in addresses:
            problem = address_problem(address)
            if problem is not None:
                return f"{spec.name}: {problem}"
            first_user = users.setdefault(address, spec.name)
            if first_user != spec.name:
                return f"{first_user} and {spec.name} both use {address}"
    return None


class NodeLists:
    """Chooses the node list in `local.settings` from the configuration, `state/`, the log and the peers."""

    def __init__(self, local: LocalProcess, shell: Shell, peers: Peers) -> None:
        """Apply the stored list at once, so build this before the parts that read the nodes."""
        self._local = local
        self._shell = shell
        self._peers = peers
        self._configured = local.settings.node_list
        """The list in the configuration file."""
        self._settled: NodeList | None = None
        """The newest settled list. A node that has yet to join may know none."""
        self._attempts: dict[tuple[str, int], Attempts] = {}
        self._dismissed: set[int] = set()
        """Incarnations that were linked when the list retired them. They redial once, which is not worth a report."""
        self._repeat_ns = 0
        self._exit_ns = shell.elapsed_ns() + HAND_OVER_NS
        self._pending_writes = 0
        self.on_changed: Callable[[int], None] = lambda _now_ns: None
        """Called with the time after the list or `local.retirement` has changed."""
        if self._is_settled(self._configured):
            self._settled = self._configured
        stored = local.settings.stored_nodes
        if stored is not None and not local.settings.standalone and list_problem(stored) is None:
            self._take(stored)
        self._linked_digest = local.settings.cluster
        """The digest that the handshakes of the open links may have stated."""
        self._leader_seen_ns = 0

    @property
    def config_outdated(self) -> bool:
        """Whether the configuration file has an older list than the one in use."""
        return self._configured.generation < self._local.settings.generation

    @property
    def unsaved(self) -> bool:
        """Whether the list in use is in no file yet."""
        return self._pending_writes > 0 and self.config_outdated

    def retire(self, source: str) -> None:
        """Note that `source`, a list or another node, excludes this installation."""
        if not self._local.retirement:
            advice = str(RemoveInstallation(Platform.of([self._local.spec.client])))
            self._local.retirement = (
                f"removed from the cluster: according to {source}, this installation of {self._local.spec.name} was"
                f" replaced or removed, or its joining was cancelled; {advice}"
            )

    def must_exit(self, now_ns: int) -> bool:
        """Return whether this process is retired and has had its chance to pass the list on."""
        if not self._local.retirement:
            return False
        return self._local.member is not None or now_ns >= self._exit_ns

    # --- sources

    def learn(self, nodes: NodeList, now_ns: int) -> None:
        """Use a settled list if it is newer than the current one."""
        if not self._take(nodes):
            return
        self._pending_writes += 1
        self._shell.store(NODES, msgspec.json.encode(nodes), self._stored)
        self._shell.log(
            "audit",
            "node list changed",
            generation=nodes.generation,
            nodes=", ".join(nodes.names),
            action=AuditAction(Code.NODE_LIST_CHANGED, nodes=tuple(nodes.names)),
        )
        self._announce(nodes, now_ns)
        self._dismissed = self._peers.dismiss(self.is_retired, now_ns)
        self.on_changed(now_ns)

    def _stored(self) -> None:
        self._pending_writes -= 1

    def receive(self, payload: bytes, now_ns: int) -> None:
        """Handle a peer's list. Raises `msgspec.DecodeError` if it is invalid."""
        nodes = _decoder.decode(payload)
        if (problem := list_problem(nodes)) is not None:
            raise msgspec.DecodeError(f"invalid node list: {problem}")
        self.learn(nodes, now_ns)

    def reload(self, settings: NodeSettings, now_ns: int) -> None:
        """Take reloaded settings. Their list applies if it is newer, or if it only changes addresses."""
        current = self._local.settings
        configured = settings.node_list
        self._configured = configured
        # The other settings apply at once. The list in use stays until the new one has passed the checks below.
        self._local.settings = msgspec.structs.replace(
            settings, places=current.places, generation=current.generation, cluster=current.cluster
        )
        if current.standalone or self._local.retirement:
            return
        if list_problem(configured) is not None or not self._is_settled(configured):
            return
        known = self._settled
        same_installations = known is not None and _generations(known) == _generations(configured)
        if not same_installations:
            self.learn(configured, now_ns)
        elif known != configured:
            self._use(configured)
            self.on_changed(now_ns)

    def formed(self, now_ns: int) -> None:
        """Settle the list of a prepared replacement that has become an initial voter instead of joining."""
        own = self._local.spec
        settings = self._local.settings
        listed = None if self._settled is None else self._settled.find(own.name)
        listed_generation = 0 if listed is None else listed.generation
        if own.generation > listed_generation:
            generation = max(own.generation, settings.generation + 1)
            self.learn(NodeList(generation, settings.places), now_ns)

    def _is_settled(self, configured: NodeList) -> bool:
        """Return whether the file's list is settled, which it is unless this node has yet to join."""
        own = configured.find(self._local.spec.name)
        if own is not None and own.generation:
            return own.generation <= configured.generation
        # Without a generation, only the operator's command shows that this node has yet to join.
        return self._settled is not None or self._local.settings.operator_command is None

    def _take(self, nodes: NodeList) -> bool:
        """Use a list, or retire this process by it. Return False if it is not newer, or has yet to add this node."""
        own = self._local.spec
        generation = self._local.settings.generation
        if self._settled is None:
            # A settled list beats an unsettled one of its generation.
            is_news = nodes.generation >= generation
        else:
            is_news = nodes.generation > self._settled.generation
        if not is_news:
            return False
        if nodes.retires(own.name, own.generation, generation, own.peer):
            self._settled = nodes
            self.retire(f"the node list of generation {nodes.generation}")
            return True
        if nodes.find(own.name) is None:
            return False  # This node is yet to be added.
        self._use(nodes)
        return True

    def _use(self, nodes: NodeList) -> None:
        local = self._local
        self._settled = nodes
        local.retirement = ""
        # This process keeps its own entry, because it listens at those addresses.
        places = tuple(local.spec if spec.name == local.spec.name else spec for spec in nodes.nodes)
        local.settings = local.settings.with_nodes(places, nodes.generation)

    # --- peers

    def send_to(self, incarnation: int) -> None:
        """Send the list to a peer. Generation 0 is never news."""
        if self._settled is not None and self._settled.generation:
            self._peers.send(incarnation, PeerKind.NODES, msgspec.msgpack.encode(self._settled))

    def tick(self, now_ns: int) -> None:
        """Repeat the list, because a full link drops messages, and refresh the links if a bootstrap may follow."""
        self._refresh_links(now_ns)
        if now_ns >= self._repeat_ns and self._settled is not None:
            self._announce(self._settled, now_ns)

    def _refresh_links(self, now_ns: int) -> None:
        """Redial if the handshakes stated an older list's digest, because a bootstrap compares those."""
        member = self._local.member
        if member is not None and member.raft.leader is not None:
            self._leader_seen_ns = now_ns
            return
        bootstrap_may_follow = member is None or now_ns - self._leader_seen_ns > LEADERLESS_NS
        digest = self._local.settings.cluster
        if bootstrap_may_follow and digest != self._linked_digest:
            self._linked_digest = digest
            self._peers.redial(now_ns)

    def _announce(self, nodes: NodeList, now_ns: int) -> None:
        self._repeat_ns = now_ns + REPEAT_NS
        if not nodes.generation:
            return
        for peer in self._peers.reachable():
            self.send_to(peer.facts.incarnation)

    def is_retired(self, facts: LinkIdentity) -> bool:
        """Return whether a process belongs to an installation that was replaced, abandoned or removed."""
        if self._settled is None:
            return False
        return self._settled.retires(facts.place, facts.generation, facts.list_generation, facts.address)

    def refused(self, facts: LinkIdentity, remote: str, now_ns: int) -> None:
        """Count an attempt of a retired installation."""
        if facts.incarnation in self._dismissed:
            return
        key = (facts.place, facts.generation)
        address = facts.address or remote
        known = self._attempts.pop(key, None)
        total = 1 if known is None else known.total + 1
        self._attempts[key] = Attempts(facts.place, address, facts.generation, total, self._wall_ms(), now_ns)
        if len(self._attempts) > ATTEMPTS_MAX:
            least_recent = next(iter(self._attempts))
            del self._attempts[least_recent]

    def accepted(self, facts: LinkIdentity) -> None:
        """Forget the attempts from an address that a current installation has taken over."""
        self._attempts = {key: old for key, old in self._attempts.items() if old.address != facts.address}

    def attempts(self, now_ns: int) -> list[Attempts]:
        """Return the retired installations that tried to connect in the last day."""
        return [known for known in self._attempts.values() if now_ns - known.last_ns < ATTEMPTS_KEPT_NS]

    def _wall_ms(self) -> int:
        return self._shell.wall_ns() // MS


def _generations(nodes: NodeList) -> tuple[int, list[tuple[str, int]]]:
    return nodes.generation, [(spec.name, spec.generation) for spec in nodes.nodes]
