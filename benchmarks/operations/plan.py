"""The operations, the interfaces and the sizes."""

from typing import NamedTuple

from benchmarks.native.plan import Program, build_go, build_jvm, build_rust, build_typescript
from benchmarks.systems.processes import python_module

PART = "operations"
SECONDS = 0.3
CALLERS = (1, 256)
SET_KEYS = 4
WEIGHT = 4
LIMIT = WEIGHT * max(CALLERS)
"""No caller has to wait for a permit."""
POOL = "pool"
"""The name of a pool that has `LIMIT` permits."""


class Operation(NamedTuple):
    """What each caller repeats, in the fields of the workers' command."""

    call: str = ""
    """`extend` or `inspect` on a lock that the caller holds. Without a call, it acquires and releases."""
    shared: bool = False
    limit: int = 0
    weight: int = 1
    pool: bool = False
    """The cluster knows the limit, so the caller does not state it."""


PLAIN, KEY_SET = "Plain lock", f"Set of {SET_KEYS} keys"
OPERATIONS = {
    PLAIN: Operation(),
    KEY_SET: Operation(),
    "Reader": Operation(shared=True),
    "Permit": Operation(limit=LIMIT),
    f"Permit of weight {WEIGHT}": Operation(limit=LIMIT, weight=WEIGHT),
    "Permit of a pool": Operation(limit=LIMIT, pool=True),
    "Extension": Operation("extend"),
    "Inspection": Operation("inspect"),
}
PAUSES = 200
"""Each round sets and lifts them one by one, and all rounds must end within the leases of the held locks."""
BESIDE_PAUSES = "Plain lock beside pauses"


def keys_of(title: str, prefix: str, caller: int) -> list[str]:
    """Readers share one key, and permits one semaphore. All other callers have their own keys."""
    if OPERATIONS[title].pool:
        return [POOL]
    if OPERATIONS[title].shared or OPERATIONS[title].limit:
        return [prefix]
    return [f"{prefix}/{caller}/{number}" for number in range(SET_KEYS if title == KEY_SET else 1)]


def pool_and_pause(number: int) -> tuple[dict[str, object], dict[str, object]]:
    """Return the changes for a pool and a paused prefix that resemble the load's keys, but cover none of them."""
    name = f"stock/event-{2026 + number % 2}/item-{number:07d}"
    pool = {"action": "set", "key": f"{name}/pool", "limit": 8}
    return pool, {"action": "pause", "key": f"{name}/part/", "prefix": True, "reason": "a benchmark"}


def build_python() -> Program:
    return Program(python_module("benchmarks.native.python_worker"))


HTTP, COMMAND = "HTTP", "Command"
WORKERS = {
    "Python": build_python,
    "Rust": build_rust,
    "TypeScript": build_typescript,
    "Go": build_go,
    "JVM": build_jvm,
    HTTP: build_python,
}


class Sizes(NamedTuple):
    """Numbers of held locks. The operations run at the first and the last, and the listings at the last two."""

    few: int = 10
    usual: int = 10_000
    many: int = 100_000


QUICK_S = 0.05
QUICK_SIZES = Sizes(10, 100, 1_000)
LISTINGS = {"`locks list`": ("locks", "list"), "`top --once`": ("top", "--once")}
