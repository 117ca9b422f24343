"""Give changed tokens a new revision; see `ticketing.config.revision`."""

from __future__ import annotations

import time

from ticketing.config.directory.cluster import ClusterDirectory
from ticketing.config.load import LoadedNode
from ticketing.config.revision import read_revision, with_revision
from ticketing.inputs.files import read_bytes
from ticketing.server.fingerprints import fingerprint, loaded_secrets


def record_revision(cluster: ClusterDirectory) -> None:
    """Raise the revision of all nodes if the tokens of one have changed, by a command or by hand.

    Call this under the directory's lock, before the files go to the nodes. A revision is at least the Unix time in
    milliseconds, so that it also rises in a directory that was restored from a backup.

    Raises:
        ConfigError: A `node.toml` is invalid or cannot be written.

    """
    nodes = cluster.all_nodes()
    if len(nodes) == 1:
        return  # A standalone node needs none, and one host's files may have missed changes themselves.
    texts = {node.file: read_bytes(node.file).decode("utf-8-sig") for node in nodes}
    digests = {node.file: _digest(node) for node in nodes}
    recorded = {file: read_revision(texts[file]) for file in digests}
    if all(recorded[file][1] == digest for file, digest in digests.items()):
        return
    revision = max(time.time_ns() // 1_000_000, *(number + 1 for number, _ in recorded.values()))
    cluster.commit(
        {file: with_revision(texts[file], revision, digest).encode() for file, digest in digests.items()}
    )


def _digest(node: LoadedNode) -> str:
    loaded = loaded_secrets(node.settings)
    del loaded["peer_secrets"]  # A node with outdated ones gets no link.
    return fingerprint(repr(sorted((kind, sorted(values)) for kind, values in loaded.items())))
