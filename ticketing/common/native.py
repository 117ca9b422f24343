"""Support for the mypyc build (CONTRIBUTING.md)."""

from importlib.machinery import ExtensionFileLoader, PathFinder
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast
lazy import inspect
lazy from annotationlib import Format, get_annotations

lazy import msgspec

if TYPE_CHECKING:  # The compiler must see its own decorator, and an installation does not have that package.
    from mypy_extensions import mypyc_attr
else:

    def mypyc_attr(*, acyclic=False, **_attributes):
        """Stand in for the compiler's class decorator. The garbage collector tracks no `acyclic` class."""
        return _as_untracked_struct if acyclic else lambda cls: cls


__all__ = ["is_compiled", "mypyc_attr"]


def is_compiled() -> bool:
    """Whether this process runs the compiled build. All modules are built together, so checking one is enough."""
    # Unlike `importlib.util.find_spec`, this does not import the module's packages.
    spec = PathFinder.find_spec("codec", [str(Path(__file__).parents[1] / "server" / "locks")])
    return spec is not None and isinstance(spec.loader, ExtensionFileLoader)


def _as_untracked_struct(cls: type) -> type:
    """Rebuild a class as a msgspec struct, because Python cannot hide a plain class from the garbage collector.

    The struct replaces `__init__`, so that method must only store its arguments under their own names. The names
    that the class body annotates become further fields, which must be set before they are read.
    """
    if issubclass(cls, msgspec.Struct):  # Its base class has been rebuilt.
        return cls
    # An annotation may name the class itself, which does not exist yet, so none is evaluated.
    arguments = [
        (each.name, Any) if each.default is each.empty else (each.name, Any, each.default)
        for each in inspect.signature(cls, annotation_format=Format.STRING).parameters.values()
    ]
    set_later = [(name, Any, None) for name in get_annotations(cls, format=Format.STRING)]
    replaced = ("__init__", "__annotate_func__", "__dict__", "__weakref__")
    body = {name: value for name, value in vars(cls).items() if name not in replaced}
    struct: Any = msgspec.defstruct(
        cls.__name__, [*arguments, *set_later], namespace=body, gc=False, eq=False
    )
    # msgspec's setter only maintains the tracking. With the standard one, CPython stores straight into the slot.
    struct.__setattr__ = object.__setattr__
    struct.__delattr__ = object.__delattr__
    return cast("type", struct)
