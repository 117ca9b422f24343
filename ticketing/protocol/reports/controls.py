"""The requests and responses of `/v1/controls`. docs/reference/admin-api.md describes the fields."""

from enum import StrEnum
from typing import NamedTuple

from ticketing.protocol.reports.models import Count, Model, PauseInfo

POOLS_MAX = 1_000
PAUSES_MAX = 1_000
DISABLED_MAX = 1_000
"""Of all pools together."""
PAUSE_S_MAX = 365 * 86_400


class Action(StrEnum):
    """What `POST /v1/controls` does."""

    SET = "set"
    REMOVE = "remove"
    DISABLE = "disable"
    ENABLE = "enable"
    PAUSE = "pause"
    RESUME = "resume"


class Change(NamedTuple):
    """One change of the controls. `key` is a pool's name, a key, or with `prefix` the beginning of keys."""

    action: Action
    key: str
    reason: str = ""
    prefix: bool = False
    limit: int | None = None
    slot: int | None = None
    for_s: float | None = None


class DisabledSlot(Model, frozen=True):
    """A slot that is out of service."""

    slot: Count = 0
    who: str = ""
    reason: str = ""
    since_ms: Count = 0
    held: bool = False
    """A grant from before it was disabled still has it, or may have it."""
    holder_unknown: bool = False
    """The leader does not serve yet. After a crash, it waits for leases that its table no longer shows."""


class PoolInfo(Model, frozen=True):
    """A pool and its use. `who`, `reason` and `since_ms` are those of its limit."""

    name: str = ""
    limit: Count = 0
    in_use: Count = 0
    waiting: Count = 0
    who: str = ""
    reason: str = ""
    since_ms: Count = 0
    disabled: tuple[DisabledSlot, ...] = ()

    @property
    def in_service(self) -> int:
        """The number of slots that new grants can get."""
        return self.limit - sum(each.slot < self.limit for each in self.disabled)


class ControlList(Model, frozen=True):
    """The response of `GET /v1/controls`."""

    pools: tuple[PoolInfo, ...] = ()
    pauses: tuple[PauseInfo, ...] = ()
    """Oldest first."""


class LowCaller(Model, frozen=True):
    """A client that states a lower limit than its pool's, and so gets no higher slot."""

    name: str = ""
    token_name: str | None = None
    limit: Count = 0


class Changed(Model, frozen=True):
    """The response of `POST /v1/controls`, with the state after the change."""

    changed: bool = False
    pool: PoolInfo | None = None
    low_callers: tuple[LowCaller, ...] = ()
    pauses: tuple[PauseInfo, ...] = ()
    """After `pause` and `resume`: the pauses that cover the key or prefix, or a part of it."""
