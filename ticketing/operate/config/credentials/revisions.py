"""Give changed credentials a new revision; see `config/revision.py`. Callers hold the directory's lock."""

import secrets
import time
from collections.abc import Sequence

from ticketing.common.inputs.files import read_bytes
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.config.load import LoadedNode
from ticketing.operate.config.revision import read_revision, with_revision
from ticketing.server.shell.fingerprints import (
    TRUST_KINDS,
    Loaded,
    fingerprint,
    loaded_authorities,
    loaded_secrets,
)

HISTORY_MAX = 200
STEP_MAX = 10_000_000
BLIND_STEP_MAX = 100
_TOKEN_KINDS = ("admin_tokens", "client_tokens", "named_tokens", "read_only_tokens")


def credentials_of(node: LoadedNode) -> Loaded:
    """Return the fingerprints of everything that a node's files accept: tokens, peer secrets and CAs."""
    authorities = {"authorities": []} if node.settings.tls is None else loaded_authorities(node.tls)
    return loaded_secrets(node.settings) | authorities


def digest_of(loaded: Loaded) -> str:
    """Return the digest of a node's credentials. A stored digest may have only the first half, for the tokens."""
    halves = (
        [(kind, sorted(loaded.get(kind, ()))) for kind in kinds] for kinds in (_TOKEN_KINDS, TRUST_KINDS)
    )
    return "".join(fingerprint(repr(half)) for half in halves)


def recorded_digest(node: LoadedNode) -> str:
    """Return the digest of the credentials that got the node's revision. They may have been edited since."""
    recorded = read_revision(_text(node))[1]
    return recorded + digest_of(credentials_of(node))[len(recorded) :]


def revision_of(nodes: Sequence[LoadedNode]) -> int:
    """Return a directory's revision."""
    return max(node.settings.node.token_revision for node in nodes)


def has_record(nodes: Sequence[LoadedNode]) -> bool:
    """Return whether a command has recorded a directory's credentials, as most changes and `deploy kubernetes` do."""
    return any(read_revision(_text(node))[1] for node in nodes)


def known_revisions(nodes: Sequence[LoadedNode], history: Sequence[int]) -> list[int]:
    """Return the recent revisions from which a directory's files descend, in rising order, and ending with theirs."""
    own = revision_of(nodes)
    # Files that were restored, or that came without their history, have not had its other revisions.
    return sorted(revision for revision in history if revision <= own) if own in history else [own]


def record_revision(cluster: ClusterDirectory, *, above: int = -1, blind: bool = False) -> None:
    """Raise the revision of all nodes if the credentials of one have changed, by a command or by hand.

    Call this before the files go to the nodes. A revision is at least the Unix time in milliseconds, so that copies
    of a directory never choose the same one.

    Args:
        cluster: The cluster directory.
        above: Also raise a revision that does not exceed this one.
        blind: The directory may have missed a change. Its revision rises so little that such a change outranks it.

    Raises:
        ConfigError: A `node.toml` is invalid or cannot be written.

    """
    nodes = cluster.all_nodes()
    if len(nodes) == 1 and not nodes[0].settings.node.standalone:
        return  # One host's files may have missed changes themselves.
    digests, own = [digest_of(credentials_of(node)) for node in nodes], revision_of(nodes)
    if own > above and digests == [read_revision(_text(node))[1] for node in nodes]:
        return
    history = cluster.token_changes.revisions
    highest = max(own, above, *history)
    revision = highest + 1 + secrets.randbelow(BLIND_STEP_MAX) if blind else _revision_after(highest)
    cluster.token_changes.revisions = [*known_revisions(nodes, history), revision][-HISTORY_MAX:]
    cluster.commit(
        {
            node.file: with_revision(_text(node), revision, digest).encode()
            for node, digest in zip(nodes, digests, strict=True)
        }
    )


def record_first_digest(cluster: ClusterDirectory) -> None:
    """Note the credentials of files that have no revision yet. They keep revision 0, so they outrank nothing."""
    cluster.commit(
        {
            node.file: with_revision(_text(node), 0, digest_of(credentials_of(node))).encode()
            for node in cluster.all_nodes()
            if read_revision(_text(node)) == (0, "")
        }
    )


def learn_revision(cluster: ClusterDirectory, revision: int) -> None:
    """Note that the directory has what the cluster had at this revision. The next commit saves the note."""
    if revision > revision_of(cluster.all_nodes()):
        record_revision(cluster, above=revision)
    changes = cluster.token_changes
    if revision not in (known := known_revisions(cluster.all_nodes(), changes.revisions)):
        changes.revisions = sorted([*known, revision])[-HISTORY_MAX:]


def _revision_after(highest: int) -> int:
    now_ms = time.time_ns() // 1_000_000
    if now_ms > highest:
        return now_ms
    # A clock is or was wrong. If two copies both added 1, each would take the other's revision for its own.
    # The random step stays small beside the clock's error, so that the time catches up.
    step_max = min((highest - now_ms) // 100, STEP_MAX)
    return highest + 1 + secrets.randbelow(step_max + 1)


def _text(node: LoadedNode) -> str:
    return read_bytes(node.file).decode("utf-8-sig")
