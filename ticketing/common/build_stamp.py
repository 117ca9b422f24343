"""Ties a compiled build to its sources, because Python prefers a compiled module to a source file of the same name.

Installing `ticketing-client` over `ticketing-server` replaces the sources, and leaves the compiled modules.
The compiled modules of 2.0 call `refuse_other_sources` by this path, and get its advice after such an install.
"""

import zlib
from collections.abc import Iterable
from pathlib import Path

FILE = "compiled.txt"
_VERSION_FILE = "ticketing/__init__.py"


def stamp_of(root: Path, modules: Iterable[str]) -> str:
    """Return a line with the path and the checksum of each module below `root`, and of the file with the version."""
    paths = sorted({_VERSION_FILE, *modules})
    return "".join(f"{path} {zlib.crc32((root / path).read_bytes())}\n" for path in paths)


def refuse_other_sources() -> None:
    """Raise `ImportError` if this package has compiled modules that were built from other sources."""
    package = Path(__file__).parents[1]
    try:
        stamp = (package / FILE).read_text(encoding="utf-8")
        (package.parent / _VERSION_FILE).stat()
    except FileNotFoundError, NotADirectoryError:
        # This is pure Python, perhaps in a zip file. Or only bytecode was kept, and an install would add sources.
        return
    try:
        current = stamp_of(package.parent, stamp.split()[::2])
    except FileNotFoundError:
        current = ""
    if current != stamp:
        raise ImportError(
            f"cannot load {package}: its compiled modules were built from other sources, as after installing"
            " ticketing-client over another version of ticketing-server; run"
            " `pip uninstall ticketing-client ticketing-server`, and install one of them again"
        )
