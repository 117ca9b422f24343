"""The operator's controls: pools and pauses. See design/controls.md.

The field names are a stored format and a peer message, so readers ignore unknown ones.
"""

from typing import Annotated

import msgspec

from ticketing.protocol.fields import PERMITS_MAX


class Decision(msgspec.Struct, frozen=True, kw_only=True):
    """Who has set a control, why, and when. Callers can read the texts."""

    who: str = ""
    reason: str = ""
    since_ms: int = 0
    """Unix time."""


class Pool(Decision, frozen=True, kw_only=True):
    """A semaphore whose limit the cluster stores."""

    limit: Annotated[int, msgspec.Meta(ge=1, le=PERMITS_MAX)]
    disabled: dict[Annotated[int, msgspec.Meta(ge=0, lt=PERMITS_MAX)], Decision] = {}
    """By slot. A slot above the limit stays here, so that raising the limit does not enable it."""

    @property
    def in_service(self) -> int:
        """The number of slots that new grants can get."""
        return self.limit - sum(slot < self.limit for slot in self.disabled)

    @property
    def changed_ms(self) -> int:
        """When its limit was set or a slot was disabled, whichever is later."""
        return max(each.since_ms for each in (self, *self.disabled.values()))


class Pause(Decision, frozen=True, kw_only=True):
    """A stop of all new grants on a key or prefix."""

    until_ms: int = 0
    """The Unix time at which the leader removes it, or 0 if it lasts until an operator does."""


class Controls(msgspec.Struct, frozen=True, kw_only=True):
    """All controls of a cluster."""

    pools: dict[str, Pool] = {}
    keys: dict[str, Pause] = {}
    prefixes: dict[str, Pause] = {}
