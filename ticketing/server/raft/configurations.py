"""The configurations in the log, by the index at which each took effect."""

from ticketing.server.raft.types import Configuration, Member


class Configurations:
    """A configuration takes effect when its entry is appended, and is undone if that entry is truncated.

    Invariants: indexes increase, and the first is at or before the log's base, so every index has a configuration.
    A healthy cluster has at most one uncommitted change.
    """

    __slots__ = ("_history", "incarnations", "newest", "newest_index")

    def __init__(self, index: int, configuration: Configuration) -> None:
        self._history: list[tuple[int, Configuration]] = [(index, configuration)]
        self.newest = configuration
        self.newest_index = index
        self.incarnations: dict[int, int] = {}
        """The incarnation of each node id in any of these configurations."""
        self._refresh()

    @property
    def previous_index(self) -> int:
        """The index of the configuration before the newest, or 0 if it is unknown."""
        return self._history[-2][0] if len(self._history) > 1 else 0

    def at(self, index: int) -> Configuration:
        """Return the configuration in effect at `index`."""
        for since, configuration in reversed(self._history):
            if since <= index:
                return configuration
        raise AssertionError((index, self._history))

    def append(self, index: int, configuration: Configuration) -> None:
        """Record an appended configuration entry."""
        assert index > self.newest_index, (index, self.newest_index)
        self._history.append((index, configuration))
        self._refresh()

    def truncate(self, first: int) -> None:
        """Undo the configurations at index `first` and later."""
        if self.newest_index < first:
            return
        while self._history[-1][0] >= first:
            self._history.pop()
        self._refresh()

    def compact(self, index: int) -> None:
        """Forget configurations that were superseded by the new base `index`."""
        history = self._history
        if len(history) == 1:
            return
        while len(history) > 1 and history[1][0] <= index:
            del history[0]
        self._refresh()

    def reset(self, index: int, configuration: Configuration) -> None:
        """Replace the history with a snapshot's configuration."""
        self._history = [(index, configuration)]
        self._refresh()

    def rebase(self, index: int, configuration: Configuration) -> None:
        """Replace the history up to `index` with a snapshot's configuration."""
        self._history = [(index, configuration), *(item for item in self._history if item[0] > index)]
        self._refresh()

    def has_other_incarnation(self, member: Member, committed: int) -> bool:
        """Return whether a configuration at or before index `committed` gives this node id to another process.

        Uncommitted entries do not count: they can be truncated and their node ids reassigned. No process uses a
        node id before the entry that assigns it is committed.
        """
        known = self.incarnations.get(member[0])
        if known is None or known == member[1]:
            return False
        return any(
            index <= committed and Member(member[0], known) in configuration.members()
            for index, configuration in self._history
        )

    def _refresh(self) -> None:
        self.newest_index, self.newest = self._history[-1]
        self.incarnations = {
            member.node_id: member.incarnation
            for _, configuration in self._history
            for member in configuration.members()
        }
