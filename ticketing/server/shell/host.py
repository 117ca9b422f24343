"""Identify the host and the file system under `state/`. See design/recovery.md.

The first row that applies gives the host's identity. A container that shares the host's name counts as the host.
A Mac also has a `hardware_identity`.

| The node runs  | Condition                              | Identity            | Reason                               |
| -------------- | -------------------------------------- | ------------------- | ------------------------------------ |
| anywhere       | TICKETING_HOST_ID is set               | that value          | Kubernetes passes its node's name.   |
| on the host    | no machine id, and named `localhost`   | none                | Many hosts look like this.           |
| on the host    | otherwise                              | machine id and name | Clones often share a machine id.     |
| in a container | it mounts a valid /etc/machine-id      | machine id and name | An image's own id is on every host.  |
| in a container | its name has 12 hexadecimal digits     | that name           | It is the container's random id.     |
| in a container | otherwise                              | none                | A pod keeps its name on a new host.  |
"""

import contextlib
import hashlib
import os
import re
import socket
from pathlib import Path

from ticketing.common import macos
from ticketing.common.paths import exists

HOST_ID = "TICKETING_HOST_ID"

_ROOT = Path("/")
_MACHINE_ID = "etc/machine-id"
_CONTAINER_FILES = (".dockerenv", "run/.containerenv")
_CONTAINER_VARIABLES = ("container", "KUBERNETES_SERVICE_HOST")
_FIRST_UTS_NAMESPACE = f"uts:[{0xEFFFFFFE}]"
"""Linux gives the namespace that holds the host's name this fixed inode, PROC_UTS_INIT_INO."""
_SHARED_FILE_SYSTEMS = re.compile(
    r"nfs4?|cifs|smb3|ceph|afs|lustre|gfs2|ocfs2|gpfs|beegfs|pvfs2|9p|virtiofs|vboxsf|fuse(\..*)?"
)
"""Types that several kernels can mount at once. FUSE covers GlusterFS, SSHFS and object stores."""


def host_identity(root: Path = _ROOT) -> str:
    """Return a value that survives a reboot and differs between hosts, or "" if nothing provides one.

    The value is a hash, because machine-id(5) asks programs not to store the id itself.
    """
    return _hashed(os.environ.get(HOST_ID, "").strip() or _built_in_identity(root))


def hardware_identity() -> str:
    """Return a value that identifies a Mac under any name, or "". A Mac's name changes with its network.

    It is separate from `host_identity`, which stored files already contain.
    """
    return "" if os.environ.get(HOST_ID, "").strip() else _hashed(macos.hardware_id())


def _hashed(source: str) -> str:
    return hashlib.sha256(os.fsencode(f"ticketing host {source}")).hexdigest()[:32] if source else ""


def _built_in_identity(root: Path) -> str:
    machine_id, name, mounts = _read(root / _MACHINE_ID).strip(), socket.gethostname(), _mounts(root)
    if not re.fullmatch(r"[0-9a-f]{32}", machine_id):
        machine_id = ""
    if not _in_container(root, mounts):
        return f"{machine_id} {name}" if machine_id or name.partition(".")[0] != "localhost" else ""
    if machine_id and _ROOT / _MACHINE_ID in mounts:
        return f"{machine_id} {name}"
    return name if re.fullmatch(r"[0-9a-f]{12}", name) else ""


def _in_container(root: Path, mounts: dict[Path, str]) -> bool:
    marked = (
        mounts.get(_ROOT) == "overlay"
        or any(exists(root / marker) for marker in _CONTAINER_FILES)
        or any(variable in os.environ for variable in _CONTAINER_VARIABLES)
    )
    # A virtual machine that was built from an image keeps the marker files, but the name is then the kernel's own.
    return marked and not _has_the_kernels_name(root)


def _has_the_kernels_name(root: Path) -> bool:
    with contextlib.suppress(OSError):
        return str((root / "proc/self/ns/uts").readlink()) == _FIRST_UTS_NAMESPACE
    return False


def shared_file_system(folder: Path, root: Path = _ROOT) -> str:
    """Return the type of the network file system that holds `folder`, or "" if it is local or unknown."""
    mounts, path = _mounts(root), folder.resolve()
    kind = next((mounts[parent] for parent in (path, *path.parents) if parent in mounts), "")
    return kind if _SHARED_FILE_SYSTEMS.fullmatch(kind) else ""


def _mounts(root: Path) -> dict[Path, str]:
    """Map each mount point to the type of its topmost file system. See proc_pid_mounts(5)."""
    rows = (line.split(" ") for line in _read(root / "proc/self/mounts").split("\n") if line)
    return {Path(re.sub(r"\\([0-7]{3})", lambda code: chr(int(code[1], 8)), row[1])): row[2] for row in rows}


def _read(path: Path) -> str:
    with contextlib.suppress(OSError):
        return os.fsdecode(path.read_bytes())
    return ""
