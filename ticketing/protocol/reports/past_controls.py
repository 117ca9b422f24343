"""The response of `GET /v1/history/controls`. docs/reference/admin-api.md describes the fields."""

from ticketing.protocol.reports.controls import LowCaller
from ticketing.protocol.reports.models import Count, Model


class ControlChange(Model, frozen=True):
    """One event `controls changed`, without its texts. Each count of a pool is 0 while there is no pool."""

    time_ms: Count = 0
    number: Count = 0
    """With `time_ms`, this identifies the event in every node's copy."""
    code: str = ""
    key: str = ""
    prefix: bool = False
    limit: Count = 0
    slot: Count | None = None
    in_service: Count = 0
    previous_limit: Count = 0
    previous_in_service: Count = 0
    previous_since_ms: Count = 0
    """When the former pause began or the pool last changed, or 0 if there was none."""
    held_by_token: str | None = None
    """The fencing token of the grant that had a slot when it was disabled."""


class PoolState(Model, frozen=True):
    """A pool that exists now."""

    name: str = ""
    limit: Count = 0
    disabled: tuple[Count, ...] = ()
    since_ms: Count = 0
    """When its limit was set or a slot was disabled, whichever is later."""
    stated_limits: tuple[LowCaller, ...] = ()
    """Some recent callers that state a limit. Only the leader lists them, and only for a request with `key`."""


class PauseState(Model, frozen=True):
    """A pause that is in force now."""

    key: str = ""
    prefix: bool = False
    since_ms: Count = 0


class ControlState(Model, frozen=True):
    """The controls that one node has at `time_ms`."""

    time_ms: Count = 0
    since_ms: Count = 0
    """The node has had these controls at least from this time on."""
    version: tuple[str, ...] = ()
    """Decimal numbers, of which the highest series is the newest. It is empty if no control has ever been set."""
    pools: tuple[PoolState, ...] = ()
    pauses: tuple[PauseState, ...] = ()


class ControlPage(Model, frozen=True):
    """Some of the changes that a node has stored, its own and those that it has copied."""

    changes: tuple[ControlChange, ...] = ()
    next: str | None = None
    since_ms: Count | None = None
    """From when the node's limits have spared every change."""
    state: ControlState | None = None
    """Only the first page has it."""
    stale: bool = False
