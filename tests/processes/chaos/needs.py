"""Prerequisites of a run: root, network namespaces, nftables, TUN devices, libfaketime and PostgreSQL."""

import os
import shutil
from pathlib import Path

from tests.support.needs import faketime_library, missing
from tests.support.postgres import binaries


def lacking() -> list[str]:
    """Return one line per missing prerequisite, with how to install it."""
    found = []
    if os.geteuid() != 0:
        found.append("network namespaces need root")
    if shutil.which("ip") is None:
        found.append("network namespaces need the command `ip` (Debian: apt-get install iproute2)")
    if shutil.which("nft") is None:
        found.append("partitions need the command `nft` (Debian: apt-get install nftables)")
    if not Path("/dev/net/tun").exists():
        found.append("slow paths need TUN devices (/dev/net/tun)")
    try:
        faketime_library()
    except FileNotFoundError as error:
        found.append(str(error))
    if binaries() is None:
        found.append("fenced writes need a PostgreSQL server (Debian: apt-get install postgresql)")
    return found


def need_chaos() -> None:
    """Skip the test if a prerequisite is missing, or fail it in CI."""
    if found := lacking():
        missing("; ".join(found))
