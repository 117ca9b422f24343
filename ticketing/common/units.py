"""Time units in nanoseconds, the unit of every clock reading and of every name that ends in `_ns`."""

lazy from typing import Final

MS: Final = 1_000_000
SECOND: Final = 1_000_000_000

NEVER_NS: Final = 1 << 62
"""A deadline that no clock reaches."""

RATE_PER_MILLE: Final = 998
"""While one elapsed clock counts 1,000, any other counts at least this: each may be wrong by 0.1 %."""
