"""The dashboard's event logs, built from the differences between refreshes, the event stream and the history."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from ticketing.admin.events import describe_local
from ticketing.admin.history import event_details, event_holder
from ticketing.admin.models import HistoryEvent, Lock, NodeStatus, StreamEvent
from ticketing.tui.model import ClusterView, KeyView, NodeView, holder_name
from ticketing.tui.text import Tone

EVENTS_MAX = 200
EVENT_CHARS_MAX = 200


class Event(NamedTuple):
    """One log line."""

    wall_ms: float
    text: str
    tone: Tone = Tone.PLAIN


class EventLog:
    """The most recent cluster events, oldest first."""

    def __init__(self) -> None:
        self.events: deque[Event] = deque(maxlen=EVENTS_MAX)
        self._before: ClusterView | None = None
        self._node_ids: dict[str, str | None] = {}
        """The last known id of each node. A restarted node has none until it rejoins."""
        self._ended: deque[str | None] = deque(maxlen=EVENTS_MAX)
        """The fencing tokens whose end is in the log."""

    def add_ended(self, ended: Sequence[HistoryEvent]) -> None:
        """Log new expiries and revocations at their real times. A key set gets one line."""
        events = list(self.events)
        for event in reversed(ended):
            if event.token not in self._ended:
                self._ended.append(event.token)
                events.append(history_line(event, f"{event.key} "))
        if len(events) > len(self.events):
            self.events = deque(sorted(events, key=lambda event: event.wall_ms), maxlen=EVENTS_MAX)

    def add(self, cluster: ClusterView, wall_ms: int) -> None:
        """Log the differences from the previous refresh."""
        before = self._before
        found = list(_leader_changes(before.leader if before else None, cluster.leader))
        if before is not None:
            old_nodes = {node.name: node for node in before.nodes}
            for node in cluster.nodes:
                found += _node_changes(old_nodes.pop(node.name, None), node, self._node_ids.get(node.name))
            found += [(f"{name} left the cluster", Tone.WARN) for name in old_nodes]
        self.events.extend(Event(wall_ms, text, tone) for text, tone in found)
        self._before = cluster
        self._node_ids = {
            node.name: node.status.node_id or self._node_ids.get(node.name) for node in cluster.nodes
        }

    def add_streamed(self, event: StreamEvent, node: str) -> None:
        """Log an event from the stream of `node`, unless the next refresh shows it anyway."""
        if text := describe_local(event, node):
            tone = Tone.NAME if event.kind == "audit" else Tone.WARN
            self.events.append(Event(event.time_ms, text[:EVENT_CHARS_MAX], tone))


def history_line(event: HistoryEvent, subject: str = "") -> Event:
    """Describe the start or the end of a grant."""
    text = ", ".join(
        (f"{subject}{event.what}: {event_holder(event)}", *event_details(event), f"token {event.token}")
    )
    return Event(
        event.time_ms,
        text[:EVENT_CHARS_MAX],
        Tone.WARN if event.what in ("expired", "revoked") else Tone.PLAIN,
    )


def _leader_changes(before: NodeStatus | None, after: NodeStatus) -> Iterator[tuple[str, Tone]]:
    leads = f"{after.place} is the leader in term {after.raft.term}"
    if before is None:
        yield (leads, Tone.PLAIN) if after.serving else ("no leader", Tone.BAD)
    elif before.serving != after.serving:
        yield (leads, Tone.GOOD) if after.serving else (f"{before.place} is no longer the leader", Tone.BAD)
    elif after.serving:
        if (before.node_id, before.raft.term) != (after.node_id, after.raft.term):
            yield f"{leads} (was {before.place} in term {before.raft.term})", Tone.WARN
        if before.clock.gate != after.clock.gate:
            yield (
                ("clocks agree again", Tone.GOOD)
                if after.clock.gate == "open"
                else ("clock check fails", Tone.BAD)
            )
        if before.domain != after.domain:
            yield f"new domain {after.domain} (was {before.domain})", Tone.BAD


def _node_changes(before: NodeView | None, after: NodeView, old_id: str | None) -> Iterator[tuple[str, Tone]]:
    if before is None:
        yield f"{after.name} was discovered", Tone.WARN
        return
    if after.error and not before.error:
        yield f"{after.name} is unreachable", Tone.BAD
    elif before.error and not after.error and before.status_ns:
        yield f"{after.name} is reachable again", Tone.GOOD
    if old_id and after.status.node_id not in (None, old_id):
        yield f"{after.name} was replaced: id {old_id} became {after.status.node_id}", Tone.WARN
    old_role, role = before.status.role, after.status.role
    if old_role and old_role != role and {old_role, role} & {"learner", "waiting"}:
        yield f"{after.name} changed from {old_role} to {role}", Tone.WARN


class KeyHistory:
    """The recent holders of one key. With nodes that keep no history, it has only the changes between refreshes."""

    def __init__(self) -> None:
        self.events: deque[Event] = deque(maxlen=EVENTS_MAX)
        self._last: dict[int | None, Lock] | None = None

    def add(self, view: KeyView, wall_ms: int) -> None:
        """Log the difference from the previous refresh."""
        if view.error:
            return
        if view.history is not None:
            self.events = deque(map(history_line, reversed(view.history)), maxlen=EVENTS_MAX)
            return
        grants = {lock.slot: lock for lock in view.detail.grants}
        if not grants and self._last != {}:
            self.events.append(Event(wall_ms, "free"))
        for slot, lock in grants.items():
            before = (self._last or {}).get(slot, Lock())
            subject = "" if slot is None else f"{'reader' if lock.shared else 'slot'} {slot} "
            if lock.token != before.token:
                self.events.append(
                    Event(wall_ms, f"{subject}held by {holder_name(lock)}, token {lock.token}")
                )
            elif lock.renewal != before.renewal:
                self.events.append(Event(wall_ms, f"{subject}extended, token {lock.token}"))
        self._last = grants
