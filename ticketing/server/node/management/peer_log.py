"""Report once when a peer is lost and once when it returns."""

from collections import Counter
from collections.abc import Iterable, Sequence

from ticketing.server.node.events import EventLog
from ticketing.server.node.peers.handshake import LinkPeer
from ticketing.server.node.shell import Shell

LOST_AFTER_POLLS = 3
"""Links are redialed in normal operation, so a short absence is not a loss. Counting polls ignores our own stalls."""


class PeerLog:
    """Tracks the reachability of each configured node."""

    def __init__(self, shell: Shell, events: EventLog) -> None:
        self._events = events
        self._shell = shell
        self._last_seen: dict[str, set[int]] = {}
        self._absent_polls: Counter[str] = Counter()

    def poll(self, names: Iterable[str], reachable: Sequence[LinkPeer]) -> None:
        """Compare the reachable peers among these nodes with those of the previous call."""
        self._last_seen = {name: self._last_seen.get(name, set()) for name in names}
        for name, before in self._last_seen.items():
            now = {peer.facts.incarnation for peer in reachable if peer.place == name}
            self._last_seen[name] = now or before
            if not before:
                del self._absent_polls[name]
                continue
            was_lost = self._absent_polls[name] >= LOST_AFTER_POLLS
            self._absent_polls[name] = 0 if now else self._absent_polls[name] + 1
            restarted = bool(now) and now.isdisjoint(before)
            if not was_lost and (restarted or self._absent_polls[name] == LOST_AFTER_POLLS):
                message = f"Lost contact with {name}. Run `ticketing status` to check the cluster."
                self._shell.log("warning", "peer lost", message=message, peer=name)
                self._events.add("member", what="lost", place=name)
            if restarted or (was_lost and now):
                message = f"{name} is reachable again."
                self._shell.log("info", "peer returned", message=message, peer=name, restarted=restarted)
                self._events.add("member", what="returned", place=name)
