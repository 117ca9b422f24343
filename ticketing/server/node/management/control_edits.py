"""What each of an operator's commands does to the controls. Repeating one changes nothing."""

from collections.abc import Mapping

import msgspec
from msgspec.structs import replace

from ticketing.protocol.reports.controls import DISABLED_MAX, PAUSES_MAX, POOLS_MAX, Action, Change
from ticketing.server.locks.controls import Controls, Decision, Pause, Pool
from ticketing.server.node.errors import CannotError

BYTES_MAX = 1_000_000
"""Of the stored document, which must fit a state file and a peer frame."""


def edited(controls: Controls, change: Change, decision: Decision) -> Controls:
    """Return the controls after a change, or raise `CannotError`."""
    if change.action in (Action.PAUSE, Action.RESUME):
        field = "prefixes" if change.prefix else "keys"
        pauses = getattr(controls, field)
        pause = _paused(pauses.get(change.key), change, decision) if change.action is Action.PAUSE else None
        after = replace(controls, **{field: _with(pauses, change.key, pause)})
    else:
        pool = _pool_after(controls.pools.get(change.key), change, decision)
        after = replace(controls, pools=_with(controls.pools, change.key, pool))
    if change.action in (Action.SET, Action.DISABLE, Action.PAUSE):
        _check_size(after)
    return after


def _with[Key, Value](values: Mapping[Key, Value], key: Key, value: Value | None) -> dict[Key, Value]:
    if value is None:
        return {other: kept for other, kept in values.items() if other != key}
    return {**values, key: value}


def _paused(before: Pause | None, change: Change, decision: Decision) -> Pause:
    until_ms = 0 if change.for_s is None else decision.since_ms + round(change.for_s * 1000)
    if before is not None and (before.reason, before.until_ms) == (decision.reason, until_ms):
        return before
    # A new reason does not make a forgotten pause look young.
    since_ms = (before or decision).since_ms
    return Pause(who=decision.who, reason=decision.reason, since_ms=since_ms, until_ms=until_ms)


def _pool_after(pool: Pool | None, change: Change, decision: Decision) -> Pool | None:
    if change.action is Action.REMOVE:
        return None
    if change.action is Action.SET:
        assert change.limit is not None
        if pool is not None and pool.limit == change.limit:
            return pool
        disabled = {} if pool is None else pool.disabled
        return Pool(limit=change.limit, disabled=disabled, **msgspec.structs.asdict(decision))
    assert change.slot is not None
    if pool is None:
        message = f"there is no pool '{change.key}'; see the pools with `ticketing pool list`"
        raise CannotError("no_control", message, reason="no_pool")
    before = pool.disabled.get(change.slot)
    if before is None and change.slot >= pool.limit:
        message = f"the pool '{change.key}' has no slot {change.slot}; its slots are 0 to {pool.limit - 1}"
        raise CannotError("no_control", message, reason="no_slot")
    if change.action is Action.ENABLE:
        return replace(pool, disabled=_with(pool.disabled, change.slot, None))
    if before is not None and before.reason == decision.reason:
        return pool
    return replace(pool, disabled=_with(pool.disabled, change.slot, decision))


def _check_size(controls: Controls) -> None:
    disabled = sum(len(pool.disabled) for pool in controls.pools.values())
    for count, most, what, remedy in (
        (len(controls.pools), POOLS_MAX, "pools", "remove one"),
        (
            len(controls.keys) + len(controls.prefixes),
            PAUSES_MAX,
            "pauses",
            "pause a prefix instead of its keys",
        ),
        (disabled, DISABLED_MAX, "disabled slots", "lower a pool's limit instead"),
        (
            len(msgspec.json.encode(controls)),
            BYTES_MAX,
            "bytes of controls",
            "remove some, or give shorter reasons",
        ),
    ):
        if count > most:
            raise CannotError(
                "no_control", f"a cluster can have at most {most:,} {what}; {remedy}", reason="too_many"
            )


def without_ended(controls: Controls, now_ms: int) -> Controls:
    """Return the controls without the pauses whose time is over."""
    keys, prefixes = (
        {name: pause for name, pause in pauses.items() if not 0 < pause.until_ms <= now_ms}
        for pauses in (controls.keys, controls.prefixes)
    )
    return replace(controls, keys=keys, prefixes=prefixes)
