"""What macOS offers in place of /proc. On other systems, or if a call fails, each function reports nothing.

The functions are found by name and not by `sys.platform`, so that `make test-macos` can imitate them on Linux.
"""

import ctypes
import struct

_libc = ctypes.CDLL(None)

PRESENT = hasattr(_libc, "gethostuuid") and hasattr(_libc, "proc_listchildpids")
"""Whether this system is macOS."""

_UUID_WAIT_S = 1
"""Zero would wait without limit."""
_CHILDREN_MAX = 4096
# See <sys/proc_info.h> and <sys/sysctl.h>.
_PROC_PIDTBSDINFO = 3
_START_TIME = struct.Struct("=120xQQ")
"""`struct proc_bsdinfo`, which ends with the start time in seconds and microseconds."""
_CTL_KERN = 1
_KERN_PROCARGS2 = 49


def boot_session() -> str:
    """Return the random id that the kernel drew when it booted, or "". Sleep and clock steps do not change it."""
    value, size = ctypes.create_string_buffer(64), ctypes.c_size_t(64)
    if not PRESENT or _libc.sysctlbyname(
        b"kern.bootsessionuuid", value, ctypes.byref(size), None, ctypes.c_size_t(0)
    ):
        return ""
    return value.value.decode(errors="replace")


def hardware_id() -> str:
    """Return the machine's hardware UUID in hexadecimal, or ""."""
    value, timeout = ctypes.create_string_buffer(16), (ctypes.c_long * 2)(_UUID_WAIT_S, 0)
    if not PRESENT or _libc.gethostuuid(value, timeout) or not any(value.raw):
        return ""
    return value.raw.hex()


def children(pid: int) -> list[int]:
    """List a process's children."""
    found = (ctypes.c_int * _CHILDREN_MAX)()
    count = _libc.proc_listchildpids(pid, found, ctypes.sizeof(found)) if PRESENT else 0
    return [child for child in found[: max(count, 0)] if child > 0]


def start_time(pid: int) -> tuple[int, int] | None:
    """Return when a process started, or None if it has exited or belongs to another user."""
    size = _START_TIME.size
    info = ctypes.create_string_buffer(size)
    if not PRESENT or _libc.proc_pidinfo(pid, _PROC_PIDTBSDINFO, ctypes.c_uint64(0), info, size) != size:
        return None
    return _START_TIME.unpack(info.raw)


def arguments(pid: int) -> list[bytes]:
    """Return a process's command line, or nothing."""
    name, size, zero = (
        (ctypes.c_int * 3)(_CTL_KERN, _KERN_PROCARGS2, pid),
        ctypes.c_size_t(),
        ctypes.c_size_t(),
    )
    if not PRESENT or _libc.sysctl(name, 3, None, ctypes.byref(size), None, zero):
        return []
    value = ctypes.create_string_buffer(size.value)
    if _libc.sysctl(name, 3, value, ctypes.byref(size), None, zero) or size.value < 4:
        return []
    # The number of arguments, the program's path, padding, the arguments, and then the environment.
    (count,) = struct.unpack_from("i", value.raw)
    return value.raw[4 : size.value].partition(b"\0")[2].lstrip(b"\0").split(b"\0")[:count]
