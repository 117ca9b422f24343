"""Decide whose tokens count when a cluster directory has missed a change, and store the revision that says so.

Nodes follow the highest token revision, and every change of tokens raises the directory's. So the tokens of an
outdated directory win, unless a command lowers its revision again. Only this module lowers it.
"""

from __future__ import annotations

from collections.abc import Collection
from enum import Enum, auto
from typing import NamedTuple

from ticketing.config.credentials.revisions import (
    learn_revision,
    lower_revision,
    record_revision,
    token_digest,
)
from ticketing.config.credentials.standing import Side, Standing
from ticketing.config.directory.cluster import ClusterDirectory


class Route(Enum):
    """How the directory's files reach the nodes."""

    SENT = auto()
    """The command pushes them, or prepares a new node from them."""
    IN_PLACE = auto()
    """A node runs from the directory, or has done so."""
    FORCED = auto()
    """The command is `config push --force`."""
    LEFT_TO_OPERATOR = auto()
    """The command only writes them. The operator may copy or push them afterwards."""


class Precedence(Enum):
    """What becomes of the directory's tokens."""

    NO_CONFLICT = auto()
    """The directory is not known to have missed a change."""
    LOSES = auto()
    """The cluster keeps its newer tokens. The operator must repeat the change in the current copy."""
    WINS = auto()
    """The files replace the cluster's newer tokens when they reach the hosts."""


_WHEN_BEHIND = {
    Route.SENT: Precedence.LOSES,
    Route.IN_PLACE: Precedence.LOSES,
    Route.FORCED: Precedence.WINS,
    # A pipeline's fresh checkout is always behind. With a lower revision, a node that is down would outrank its files.
    Route.LEFT_TO_OPERATOR: Precedence.WINS,
}


class Ruling(NamedTuple):
    """The result of `decide`."""

    standing: Standing = Standing()
    precedence: Precedence = Precedence.NO_CONFLICT

    @property
    def loses(self) -> bool:
        """See `Precedence.LOSES`."""
        return self.precedence is Precedence.LOSES

    @property
    def wins(self) -> bool:
        """See `Precedence.WINS`."""
        return self.precedence is Precedence.WINS


def decide(standing: Standing, route: Route) -> Ruling:
    """Say whose tokens count. This changes no file."""
    return Ruling(standing, _WHEN_BEHIND[route] if standing.behind else Precedence.NO_CONFLICT)


class RevisionKeeper:
    """Keeps a directory's revision in line with one command's latest ruling. The command holds the directory's lock."""

    def __init__(self, cluster: ClusterDirectory) -> None:
        self._cluster = cluster
        self._lowered = False

    def recognize(self, standing: Standing, changed_from: Collection[str]) -> Standing:
        """Correct `standing` if the cluster has the very tokens that this command has changed, by their digests.

        A script that makes one change in each clone leaves the same tokens under revisions that the other clones do
        not know. Older digests prove nothing, because a revocation elsewhere can lead back to one.
        """
        digests = {token_digest(loaded) for loaded in standing.loaded}
        if not (standing.behind and digests and digests <= set(changed_from)):
            return standing
        # The script's next command starts from other tokens.
        learn_revision(self._cluster, standing.revision)
        return standing._replace(side=Side.AHEAD)

    def settle(self, standing: Standing, route: Route, *, edited: bool = False) -> Ruling:
        """Decide, and store the revision. Call this before any file is sent.

        A command may call this again when it has learned more, and the last call alone decides which side ranks
        higher. `edited` also gives a new revision to tokens that were edited by hand, unless they lose.
        """
        ruling = decide(standing, route)
        if ruling.loses:
            self._lowered |= lower_revision(self._cluster, below=standing.revision)
        elif edited or self._lowered:
            record_revision(self._cluster)
            self._lowered = False
        return ruling
