"""The boot identity, which says whether two processes read the same elapsed clock."""

from pathlib import Path

from ticketing.common import macos
from ticketing.common.paths import exists


def boot_identity(proc: Path = Path("/proc")) -> str:
    """Return the kernel's boot id and this process's clock offsets, or "" if they are unknown."""
    # A time namespace shifts the elapsed clock but keeps the boot id. See time_namespaces(7).
    offsets = proc / "self/timens_offsets"
    try:
        boot_id = (proc / "sys/kernel/random/boot_id").read_text().strip()
        shifts = offsets.read_text().split() if exists(offsets) else []
    except OSError:
        return macos.boot_session()
    return " ".join([boot_id, *shifts]) if boot_id else ""
