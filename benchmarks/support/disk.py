"""Describes and times the disk that holds etcd's log."""

import os
import subprocess
import tempfile
import time
from pathlib import Path

WRITES = 300
ENTRY_BYTES = 2_300


def describe(folder: Path) -> str:
    """Return the file system of a folder, and the kind of device below it."""
    command = ["findmnt", "--noheadings", "--output", "FSTYPE,SOURCE", "--target", str(folder)]
    kind, source = subprocess.run(command, capture_output=True, text=True, check=True).stdout.split()[-2:]
    return f"{kind} on a virtual disk" if source.startswith(("/dev/vd", "/dev/xvd")) else kind


def sync_times_ms(folder: Path) -> list[float]:
    """Time small sequential writes to a preallocated file, each followed by `fdatasync`, as in a write-ahead log."""
    times = []
    with tempfile.TemporaryFile(dir=folder, buffering=0) as file:
        os.posix_fallocate(file.fileno(), 0, WRITES * ENTRY_BYTES)
        for _ in range(WRITES):
            began = time.perf_counter()
            file.write(os.urandom(ENTRY_BYTES))
            os.fdatasync(file.fileno())
            times.append((time.perf_counter() - began) * 1000)
    return times
