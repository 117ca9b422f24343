"""Decide whether a node, a file or a pickle belongs to a broker's cluster. See design/identity.md.

Two cluster IDs settle the question. Where either side has none, only addresses can tell: nodes move one at a time, so
the next file of the same cluster shares an address with what came before.
"""

from collections.abc import Sequence
from typing import NamedTuple

from ticketing.client.system.threads import GlobalLock

KNOWN_MAX = 64

_changing = GlobalLock()


class Listing(NamedTuple):
    """What a configuration says about its cluster."""

    addresses: tuple[str, ...]
    cluster_id: str = ""
    token: str = ""


class ClusterIdentity:
    """What a broker knows about its cluster. Any thread may use it, and each attribute is replaced whole."""

    def __init__(self, addresses: Sequence[str], cluster_id: str = "") -> None:
        self.cluster_id = cluster_id
        """The ID in the configuration, or else that of the first node that admitted the broker, or else empty."""
        self.addresses: tuple[str, ...] = ()
        """The latest addresses from accepted configurations and from the nodes, newest first."""
        self.members: tuple[str, ...] = ()
        """The members' addresses that the broker may dial."""
        self._from_file = bool(cluster_id)
        self._new_token: str | None = None
        """A changed token that no node has accepted yet, from a file that may be that of a rebuilt cluster."""
        self.add(*addresses)

    def add(self, *addresses: str) -> None:
        """Record addresses of this cluster."""
        newest_first = dict.fromkeys((*map(str.lower, addresses), *self.addresses))
        self.addresses = tuple(newest_first)[:KNOWN_MAX]

    def matches(self, other: Listing) -> bool:
        """Return whether a configuration or a pickle describes this cluster."""
        if other.cluster_id and self.cluster_id:
            return other.cluster_id == self.cluster_id
        return any(address.lower() in self.addresses for address in other.addresses)

    def expect(self, cluster_id: str) -> None:
        """Take an ID, unless the broker has one."""
        with _changing.held:
            self.cluster_id = self.cluster_id or cluster_id

    def follow(self, previous: Listing, changed: Listing) -> str:
        """Take a changed configuration. Return why the broker must ignore it, or an empty string."""
        self.add(*previous.addresses)
        in_place = {*map(str.lower, previous.addresses)} == {*map(str.lower, changed.addresses)}
        with _changing.held:
            if not (in_place or self.matches(changed)):
                return self._file_refusal(changed)
            if changed.cluster_id:
                self._switch_to(changed.cluster_id)
                self._from_file = True
            elif in_place and changed.token != previous.token:
                self._new_token = changed.token
        return ""

    def node_refusal(self, cluster_id: str, *, connected: bool = True) -> str:
        """Say why a node with this ID must not be used, or return an empty string.

        `connected` says whether the broker has a session. If it has none, its cluster may have been rebuilt.
        """
        own = self.cluster_id
        if not own or cluster_id in ("", own) or (self._new_token is not None and not connected):
            return ""
        advice = "restart the program to move it to the other cluster"
        if self._from_file:
            advice = "give the program the client.toml of the other cluster"
        return (
            f"the node belongs to cluster {cluster_id}, but this program uses cluster {own};"
            f" correct the addresses, or {advice}"
        )

    def admit(self, cluster_id: str, token: str, *, connected: bool) -> str:
        """Record that a node has accepted a client token. Return why it must not be used, or an empty string."""
        with _changing.held:
            proves_rebuild = token == self._new_token
            if refusal := self.node_refusal(cluster_id, connected=connected or not proves_rebuild):
                return refusal
            if cluster_id and cluster_id != self.cluster_id:
                self._switch_to(cluster_id)
                self._from_file = False
            elif proves_rebuild:
                self._new_token = None
        return ""

    def _switch_to(self, cluster_id: str) -> None:
        if self.cluster_id not in ("", cluster_id):
            self.members = ()
        self.cluster_id, self._new_token = cluster_id, None

    def _file_refusal(self, changed: Listing) -> str:
        if changed.cluster_id and self.cluster_id:
            problem = f"names cluster {changed.cluster_id}, but this program uses cluster {self.cluster_id}"
        else:
            problem = (
                f"lists {', '.join(changed.addresses)}, and none of these is a known address of this cluster"
            )
        return f"the configuration now {problem}; restart the program to move it to another cluster"
