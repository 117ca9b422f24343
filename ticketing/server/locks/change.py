"""The command of nearly every acquire and release. It is no struct, so that compiled code reads its fields directly."""

from typing import TYPE_CHECKING, Final

from ticketing.common.native import mypyc_attr

if TYPE_CHECKING:
    from mypy_extensions import u64

ANY_RENEWAL: Final = -1
UNKNOWN_WAIT: Final = -1
"""The `waited_ms` of a grant that came in a snapshot, or whose entry in a saved log lacks the field."""


@mypyc_attr(acyclic=True)
class ChangeOwner:
    """Atomically ends the current grant of a key and makes the next one.

    `expect` is the fencing token that must hold the key, or 0 if the key must be free. An expiry also names the
    `renewal` it saw, so that it cannot end an extended lease. With `owner` 0 the key becomes free.

    A command must not change once it is proposed, because the leader applies the object and not its encoding.
    """

    def __init__(
        self,
        key: bytes,
        expect: int,
        owner: u64 = 0,
        lease: int = 0,
        wall_ms: int = 0,
        name: str = "",
        renewal: int = ANY_RENEWAL,
        by: str = "",
        waited_ms: int = UNKNOWN_WAIT,
    ) -> None:
        self.key = key
        self.expect = expect
        self.owner = owner
        self.lease = lease
        """Whole seconds, 1..250."""
        self.wall_ms = wall_ms
        """The leader's Unix time in milliseconds, for display only."""
        self.name = name
        """The new holder's `holder_label`."""
        self.renewal = renewal
        self.by = by
        """The `holder_label` of a client that releases another's grant, for the history."""
        self.waited_ms = waited_ms
        """How long the new holder's call waited, for the history."""

    def fields(self) -> tuple[bytes, int, int, int, int, str, int, str, int]:
        """Return the constructor's arguments, in order."""
        return (
            self.key,
            self.expect,
            self.owner,
            self.lease,
            self.wall_ms,
            self.name,
            self.renewal,
            self.by,
            self.waited_ms,
        )

    def __eq__(self, other: object) -> bool:
        return isinstance(other, ChangeOwner) and self.fields() == other.fields()

    def __hash__(self) -> int:
        return hash(self.fields())

    def __repr__(self) -> str:
        return f"ChangeOwner{self.fields()}"
