"""Names of the files and subdirectories of a cluster directory."""

from __future__ import annotations

CLUSTER_FOLDER = "ticketing-cluster"
"""The default cluster directory: `init` creates it and other commands search it."""

NODE_FILE = "node.toml"
CLIENT_FILE = "client.toml"
ADMIN_FILE = "admin.toml"
STATE_FOLDER = "state"
TLS_FOLDER = "tls"
CA_FOLDER = "ca"
REPLACEMENTS_FOLDER = "replacements"
"""Node directories that `node replace` has prepared."""
FORMER_FOLDER = "former"
"""Directories of nodes that have been replaced."""
OPERATIONS_FILE = "operations.json"
"""Progress of rotations, replacements and pushes."""
JOURNAL_FILE = ".journal.json"
"""Exists only while a change to several files is incomplete."""
REMOTE_FOLDER = "/var/lib/ticketing"
"""The default parent of a node directory on its host."""
