"""Time units in nanoseconds, the unit of every clock reading and of every name that ends in `_ns`."""

from typing import Final

MS: Final = 1_000_000
SECOND: Final = 1_000_000_000
