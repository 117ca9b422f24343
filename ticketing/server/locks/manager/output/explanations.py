"""Build the frames `Z`, which give a client the reason behind the reply that follows."""

from ticketing.protocol import frames
from ticketing.protocol.frames import Cause, Explanation
from ticketing.server.locks.controls import Decision
from ticketing.server.locks.manager.controls import ControlIndex
from ticketing.server.locks.manager.records import Waiter


def of_pause(controls: ControlIndex, ident: int, key: bytes) -> bytes:
    """Describe the pause of a key, which must have one."""
    pause = controls.pause_of(key)
    assert pause is not None, key
    return frames.encode_explanation(
        ident, Explanation(Cause.PAUSED, key, pause.until_ms, pause.who, pause.reason)
    )


def of_key(controls: ControlIndex, ident: int, key: bytes) -> bytes:
    """Describe a key's pause and its pool for an inspection, or return nothing if it has neither."""
    found = b"" if controls.pause_of(key) is None else of_pause(controls, ident, key)
    if key in controls.pools:
        found += frames.encode_explanation(ident, Explanation(Cause.POOL, key, controls.pools[key].limit))
    return found


def of_small_pool(controls: ControlIndex, waiter: Waiter, key: bytes) -> bytes:
    """Say how many slots a request could use, and why the lowest of the others is disabled."""
    pool, usable = controls.pools[key], controls.slots_for(waiter.group) or 0
    missed = [slot for slot in pool.disabled if slot < min(pool.limit, waiter.limit)]
    cause = pool.disabled[min(missed)] if missed else Decision()
    explanation = Explanation(Cause.POOL_TOO_SMALL, key, usable.bit_count(), cause.who, cause.reason)
    return frames.encode_explanation(waiter.owner, explanation)
