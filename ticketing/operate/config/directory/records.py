"""What a cluster directory remembers between commands, in `operations.json` and `token-changes.json`.

These classes are the stored format, so their fields must keep their names. `record_files.py` reads and encodes them.
"""

from collections.abc import Iterable
from typing import Annotated

import msgspec

from ticketing.common.advice import Command, cmd
from ticketing.server.node.settings import NodeSpec

ROTATION_PREFIX = "name:"
"""Precedes a token's name in the keys of `Operations.rotations`."""

CA_KIND = "CA"
"""The kind of a `Removal` of CAs."""
PUSHES_MAX = 200
"""File versions remembered per node."""


# --- operations.json


def rotation_command(key: str) -> Command:
    """Return the command that resumes the rotation with this key."""
    if key.startswith(ROTATION_PREFIX):
        return cmd.TOKEN_ROTATE(name=key.removeprefix(ROTATION_PREFIX))
    return cmd.CERT_ROTATE(ca=key == "ca") if key in ("ca", "certificate") else cmd.TOKEN_ROTATE(kind=key)


class Rotation(msgspec.Struct):
    """An unfinished rotation. Credentials are named by fingerprint."""

    old: str = ""
    new: str = ""
    announced: bool = False
    """Whether the operator has been told to give applications the new file."""


class PendingReplacement(msgspec.Struct):
    """An unfinished `node replace`."""

    directory: str
    """The prepared node directory, relative to the cluster directory."""
    old_node_id: str | None = None
    """Nothing reads this. It is a part of the stored format."""
    form: bool = False
    """Whether the cluster had no majority, so that the replacement ends by forming a domain."""
    recorded: bool = False
    """Whether the local files list the new node. After that, the replacement cannot be undone."""
    spec: NodeSpec | None = None
    """The new installation, in case its directory is deleted. An old file may lack it."""


class PendingResize(msgspec.Struct):
    """An unfinished `resize`."""

    generation: int
    """The generation that the node list has after the resize."""
    add: list[NodeSpec]
    directories: dict[str, str]
    """The prepared directory of each new node, relative to the cluster directory."""
    remove: list[str]
    reason: str
    recorded: bool = False
    """Whether the local files have the outcome."""


class PushHistory(msgspec.Struct):
    """What this directory has pushed to one node."""

    digests: list[str] = msgspec.field(default_factory=list)
    """Recent file contents, newest first. A push overwrites only these."""
    installed: bool = False
    """Whether a push has completed. After that, the bootstrap permit is never sent again."""

    def add(self, digests: Iterable[str]) -> None:
        """Remember these contents as the newest, unless they are all known."""
        if not set(added := list(digests)) <= set(self.digests):
            self.digests = list(dict.fromkeys((*added, *self.digests)))[:PUSHES_MAX]

    def merge(self, other: PushHistory) -> None:
        """Add the pushes that the other side of a merge conflict records."""
        self.digests = self.digests + other.digests
        self.installed = self.installed or other.installed


class Operations(msgspec.Struct):
    """The content of `operations.json`. It holds no secrets."""

    rotations: dict[str, Rotation] = msgspec.field(default_factory=dict)
    """Keyed by `client`, `peer`, `admin`, `certificate`, `ca`, or `name:` and a token's name."""
    replacements: dict[str, PendingReplacement] = msgspec.field(default_factory=dict)
    pushes: dict[str, PushHistory] = msgspec.field(default_factory=dict)
    resize: PendingResize | None = None
    generation: int = 0
    """The highest generation in any prepared directory. A copy may outlive `--undo`, so none is used twice."""

    def merge(self, other: Operations) -> None:
        """Add what the other side of a merge conflict records. What either side calls unfinished stays so."""
        self.rotations = other.rotations | self.rotations
        self.replacements = other.replacements | self.replacements
        self.resize = self.resize or other.resize
        self.generation = max(self.generation, other.generation)
        for name, history in other.pushes.items():
            self.pushes.setdefault(name, PushHistory()).merge(history)


# --- token-changes.json


class Removal(msgspec.Struct):
    """A removal of tokens or CAs that has changed the files, and that not every node has confirmed."""

    kind: str
    fingerprints: Annotated[list[str], msgspec.Meta(min_length=1)]
    logins: list[str] = msgspec.field(default_factory=list)
    """The fingerprints of the trimmed secrets. After a rollback, 2.0 requires the key."""
    name: str = ""
    """Empty for unnamed tokens."""
    whole: bool = False
    """Whether the name goes too, and not only one of its two secrets."""

    @property
    def subject(self) -> str:
        """What is removed, such as `token billing`."""
        if self.kind == CA_KIND:
            return f"CA {', '.join(self.fingerprints)}"
        if not self.name:
            return f"{self.kind} token {', '.join(self.fingerprints)}"
        return f"token {self.name}" if self.whole else f"secret {self.fingerprints[0]} of token {self.name}"


class TokenChanges(msgspec.Struct):
    """The content of `token-changes.json`. It holds no secrets.

    This file must never stop a revocation. So commands work without one that they cannot read, parse or write, and
    leave it as it is, whereas no command may ignore what `operations.json` says.
    """

    removals: list[Removal] = msgspec.field(default_factory=list)
    """Newest first."""
    revisions: list[int] = msgspec.field(default_factory=list)
    """The recent token revisions of this directory. Any other on a node came from another copy."""
