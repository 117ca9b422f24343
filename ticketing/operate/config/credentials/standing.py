"""Decide whether a cluster directory has missed a change of credentials. Nothing here asks a node or writes a file.

A directory is *current or ahead* if the cluster runs its credentials, or a revision from which its files descend.
Otherwise it is *outdated*, and its files could bring revoked credentials back.

Neither the revisions nor the lists decide this alone. A copy that has missed revision 20 can still reach 30. And a
token that only the directory has may be an interrupted addition, or may have been revoked from another copy.
"""

from collections.abc import Sequence
from typing import NamedTuple

from ticketing.operate.config.credentials.revisions import (
    credentials_of,
    digest_of,
    known_revisions,
    recorded_digest,
)
from ticketing.operate.config.load import LoadedNode
from ticketing.server.shell.fingerprints import Loaded, changed_limits, extra_secrets


class View(NamedTuple):
    """What a running node, or the files on its host, show of the cluster's credentials."""

    name: str
    revision: int
    loaded: Loaded | None = None
    """None for a host's files."""
    from_here: bool = False
    """The node runs from this directory, or this directory has pushed the files on its host."""
    overtaken: bool = False
    """A peer has told the node of a higher revision."""
    refuses: bool = False
    """The node on this host shares no admin token or no CA with the directory."""


def newest(views: Sequence[View]) -> list[View]:
    """Return the views with the highest revision. The others have missed a change themselves."""
    highest = max((view.revision for view in views), default=0)
    return [view for view in views if view.revision == highest]


def unexplained(nodes: Sequence[LoadedNode], history: Sequence[int], views: Sequence[View]) -> list[View]:
    """Return the views that show a directory to be outdated, given its `nodes` and its `history` of revisions."""
    known = known_revisions(nodes, history)
    present = {digest_of(credentials_of(node)) for node in nodes}

    def is_explained(view: View) -> bool:
        digest = "" if view.loaded is None else digest_of(view.loaded)
        if view.overtaken and view.revision >= known[-1]:
            return False
        if digest in present or view.revision in known[:-1]:
            return True
        if view.revision == known[-1]:
            # An edit by hand keeps the revision. In files with half a digest, so did a new peer secret or CA.
            unedited = digest in map(recorded_digest, nodes) if digest else not view.refuses
            return view.from_here or unedited
        return view.from_here and view.revision < known[0]

    return [view for view in newest(views) if not is_explained(view)]


class Differences(NamedTuple):
    """How a directory's credentials differ from those of running nodes."""

    only_here: list[str]
    only_there: list[str]
    limits: list[str]
    """The named tokens with other prefixes or quotas."""


def differences(nodes: Sequence[LoadedNode], views: Sequence[View]) -> Differences:
    """Compare each of the directory's nodes with each running node among `views`."""
    pairs = [(credentials_of(node), view.loaded) for node in nodes for view in views if view.loaded]
    return Differences(
        sorted({secret for here, there in pairs for secret in extra_secrets(here, there)}),
        sorted({secret for here, there in pairs for secret in extra_secrets(there, here)}),
        sorted({name for here, there in pairs for name in changed_limits(here, there)}),
    )
