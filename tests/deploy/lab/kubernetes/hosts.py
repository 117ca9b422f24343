"""Machines that run one script, in namespaces and cgroups of their own.

They are not the machines of `machines.py`, because a kubelet needs the cgroup v1 controllers, which systemd-nspawn does
not pass on. A host's state is in its directory, so that another process can use it and switch it off and on.
"""

import contextlib
import os
import signal
import subprocess
import uuid
from pathlib import Path

import pytest

from tests.deploy.lab import layers
from tests.deploy.lab.machines import Shell, cgroup_root, remove_cgroup, wait_for

_CGROUP = "ticketing-kubernetes"
_CONTROLLERS = ("blkio", "cpu", "cpuacct", "cpuset", "devices", "freezer", "memory", "pids")
_KUBELET_SYSCTLS = {"vm/overcommit_memory": 1, "kernel/panic": 10, "kernel/panic_on_oops": 1}
"""A kubelet insists on these machine-wide values. It is shown files that contain them."""

# Each line written to `switch` boots the host once, with a new boot id and uptime.
_POWER_SUPPLY = """
for cgroup; do echo $$ > "$cgroup/cgroup.procs"; done
while read -r _ < switch; do
    age=-$(cut -d. -f1 /proc/uptime)
    setpriv --pdeathsig KILL unshare --cgroup --mount --pid --uts --ipc --fork --kill-child \\
        --time --monotonic $age --boottime $age sh -e boot || true
done
"""
_BOOT = """
read -r pid _ < /proc/self/stat
mount -t overlay overlay -o lowerdir={lower},upperdir=upper,workdir=work root
mkdir -p root/shared root/old root{cache}
mount --bind -o ro {cache} root{cache}
mount --bind ../shared root/shared
# containerd mounts overlays, which cannot be nested.
mount --bind lib root/var/lib
mount -t proc proc root/proc
mount -t sysfs -o ro sysfs root/sys
for directory in run dev sys/fs/cgroup; do mount -t tmpfs -o mode=755 tmpfs root/$directory; done
for device in full null random tty urandom zero; do cp -a /dev/$device root/dev; done
ln -s null root/dev/kmsg  # A kubelet must be able to open it.
ln -s /proc/self/fd root/dev/fd
ln -s /proc/self/fd/0 root/dev/stdin
for controllers in {hierarchies}; do
    mkdir root/sys/fs/cgroup/$controllers
    mount -t cgroup -o $controllers cgroup root/sys/fs/cgroup/$controllers
done
# Only the network's settings belong to this host alone.
mount --bind root/proc/sys/net root/proc/sys/net
mount --rbind root/proc/sys root/proc/sys
mount -o remount,bind,ro root/proc/sys
for setting in {sysctls}; do
    file=$(mktemp -p root/run)
    echo ${{setting#*=}} > $file
    mount --bind $file root/proc/sys/${{setting%=*}}
done
cat /proc/sys/kernel/random/uuid > root/run/boot_id
mount --bind root/run/boot_id root/proc/sys/kernel/random/boot_id
exec 3> pid
cd root
pivot_root . old
umount --lazy /old
mount --make-rshared /
hostname {name}
echo $pid >&3
exec catatonit -- bash -e /etc/start 3>&-
"""


class Host(Shell):
    """One machine. All hosts see the lab's directory `shared` as /shared, and can read the cache."""

    search_path = f"/opt/ticketing/bin:{Shell.search_path}:/opt/kubernetes/bin"

    def __init__(self, folder):
        self.name, self._folder = folder.name, folder

    def init(self):
        return int((self._folder / "pid").read_text())

    @property
    def is_on(self):
        file = self._folder / "pid"
        return file.exists() and file.read_text() and Path(f"/proc/{self.init()}").exists()

    def power_on(self):
        (self._folder / "switch").write_text("on\n")
        try:
            wait_for(lambda: self.is_on, f"{self.name} boots", 60)
        except AssertionError as error:
            error.add_note(self.logs())
            raise

    def logs(self):
        """Return the end of the log of each program."""
        files = [self._folder / "boot.log", *self._folder.glob("upper/var/log/*.log")]
        return "".join(f"\n--- {file}\n{file.read_text()[-1500:]}" for file in files)

    def power_off(self):
        """Kill everything at once. The link goes first, so that no peer sees its connections close."""
        self.check("ip link set eth0 down", quiet=True)
        os.kill(self.init(), signal.SIGKILL)
        wait_for(lambda: not self.is_on, f"{self.name} is off")
        (self._folder / "pid").unlink()

    def install(self, stack, namespace, files):
        """Prepare the host, and return the process that it dies with. Each boot runs the file /etc/start."""
        for part in ("upper", "work", "root", "lib"):
            (self._folder / part).mkdir(parents=True)
        os.mkfifo(self._folder / "switch")
        layers.write(self._folder / "upper", {"/etc/machine-id": f"{uuid.uuid4().hex}\n", **files})
        (self._folder / "boot").write_text(
            _BOOT.format(
                name=self.name,
                cache=layers.CACHE,
                lower=":".join(map(str, stack)),
                hierarchies=" ".join(_hierarchies()),
                sysctls=" ".join(f"{name}={value}" for name, value in _KUBELET_SYSCTLS.items()),
            )
        )
        cgroups = [parent / self.name for parent in _lab_cgroups()]
        for cgroup in cgroups:
            _make_cgroup(cgroup)
        with (self._folder / "boot.log").open("w") as log:
            return subprocess.Popen(
                [
                    *("setpriv", "--pdeathsig", "KILL", "nsenter", f"--net=/run/netns/{namespace}"),
                    *("sh", "-ec", _POWER_SUPPLY, "sh", *cgroups),
                ],
                cwd=self._folder,
                env={"PATH": self.search_path, "HOME": "/root"},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )


def _hierarchies():
    """Map the controllers of each cgroup v1 hierarchy that a kubelet uses to this process's directory in it."""
    rows = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    return {
        controllers: Path(f"/sys/fs/cgroup/{controllers}{path}")
        for _, controllers, path in rows
        if set(controllers.split(",")) & set(_CONTROLLERS)
    }


def _lab_cgroups():
    """The cgroup v2 directory comes first, because only it can kill all its processes at once."""
    return [parent / _CGROUP for parent in (cgroup_root(), *_hierarchies().values())]


def _make_cgroup(cgroup):
    cgroup.mkdir()
    if (cgroup / "cgroup.clone_children").exists():
        # A cpuset starts without processors or memory.
        for file in filter(Path.exists, (cgroup / "cpuset.cpus", cgroup / "cpuset.mems")):
            file.write_text((cgroup.parent / file.name).read_text())


@contextlib.contextmanager
def cgroups(record, count):
    """Create the parents of `count` hosts' cgroups. The file `record` lets the next run clean up a killed one."""
    absent = set(_CONTROLLERS) - set(",".join(_hierarchies()).split(","))
    if absent:
        pytest.fail(f"cannot run a kubelet here: no cgroup v1 hierarchy has {', '.join(sorted(absent))}")
    _remove_cgroups(record)
    record.write_text("\n".join(map(str, _lab_cgroups())))
    try:
        for cgroup in _lab_cgroups():
            _make_cgroup(cgroup)
            if (cgroup / "cpu.shares").exists():
                # On a busy machine, all hosts together would otherwise get as much CPU as one process.
                (cgroup / "cpu.shares").write_text(str(1024 * count))
        yield
    finally:
        _remove_cgroups(record)


def _remove_cgroups(record):
    for cgroup in map(Path, record.read_text().splitlines() if record.exists() else ()):
        if (cgroup / "cgroup.kill").exists():
            remove_cgroup(cgroup)
        for directory, _, _ in os.walk(cgroup, topdown=False):
            Path(directory).rmdir()
    record.unlink(missing_ok=True)
