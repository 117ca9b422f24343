"""Resource limits and timeouts for the hostile cases. `python -m tests.processes.hostile` reports latency.

A memory limit is the allowed peak growth of the node's resident set during a case, in MiB.
"""

from typing import NamedTuple

MEMORY_MIB = 12
"""The default: 512 unauthenticated connections of a few KiB each, queued log lines and allocator slack."""


class Memory(NamedTuple):
    mib: int
    why: str


MEMORY = {
    "tls: endless first record": Memory(4, "each connection buffers 4 KiB"),
    "tls: a flood of handshakes": Memory(24, "a full admission pool at about 50 KiB each"),
    "peer: a flood of handshakes": Memory(16, "64 handshakes at about 50 KiB each"),
    "session: a flood of requests": Memory(
        32,
        "16 MiB of uncommitted entries and four full write buffers",
    ),
    "session: a flood on one key": Memory(32, "one round trip of deferred requests"),
    "peer: invalid messages": Memory(
        24, "a frame of up to 4 MiB, raw and decoded, and the 8 MiB stack that a nested frame fills"
    ),
    "waiting cases together": Memory(32, "three full admission pools and four full write buffers"),
}

LEADER_CHANGES_MAX = 2
"""A busy machine can cause an election, which makes a pending acquire indeterminate. More than two leader changes
are blamed on the case.
"""

BACK_TO_NORMAL_S = 12.0
"""The timeout for a case's descriptors to close."""

LIVENESS_S = 20.0
"""The timeout for a new client after a case. The node first works off the kernel's backlog."""

LOGGED_S = 5.0
"""The timeout for an expected log line."""

LOG_BURST = 20
LOG_EVERY_S = 1.0
LOG_EVENTS = 8
"""The number of distinct rate-limited events that one case may cause."""


def memory_of(case: str) -> Memory:
    return MEMORY.get(case, Memory(MEMORY_MIB, "the general bound"))


def log_lines_max(lasted_s: float) -> int:
    return int(LOG_EVENTS * (LOG_BURST + lasted_s / LOG_EVERY_S + 1))
