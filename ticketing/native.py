"""Support for the optional mypyc build (CONTRIBUTING.md)."""

from __future__ import annotations

from importlib.machinery import SOURCE_SUFFIXES
from importlib.util import find_spec
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from mypy_extensions import mypyc_attr
else:

    def mypyc_attr(**_attributes):
        """Stand in for the compiler's class decorator, which has no effect at run time."""
        return lambda cls: cls


__all__ = ["is_compiled", "mypyc_attr"]


def is_compiled() -> bool:
    """Whether this process runs the compiled build. All modules are built together, so checking one is enough."""
    spec = find_spec("ticketing.protocol.frames")
    assert spec is not None
    assert spec.origin is not None
    return not spec.origin.endswith(tuple(SOURCE_SUFFIXES))
