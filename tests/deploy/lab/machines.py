"""Machines that boot systemd under systemd-nspawn, on a private network without a route out.

Each has an overlay as its disk, its own cgroup, and a new boot id and uptime at each boot. Its mounts are private,
and it dies with the test process. A killed run leaves empty cgroups and namespaces, which the next run removes.
"""

import contextlib
import os
import re
import shutil
import subprocess
import time
import uuid
from pathlib import Path

import pytest

from tests.deploy.lab import layers
from tests.support.namespaces import network
from tests.support.waiting import until_sync

REBOOTED = 133
"""The exit code with which systemd-nspawn asks to be started again."""
_CGROUP = "ticketing-test-"
_MASKED = (
    # These would change the kernel that the machines share with the real one.
    *("systemd-sysctl.service", "systemd-binfmt.service", "systemd-modules-load.service", "fstrim.timer"),
    *("console-getty.service", "apt-daily.timer", "apt-daily-upgrade.timer"),
    "systemd-machine-id-commit.service",  # It would fail on the read-only id.
)
_BOOT = """
mount -t tmpfs tmpfs /run
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mount -t overlay overlay -o "lowerdir=$0,upperdir=upper,workdir=work" root
export SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 SYSTEMD_NSPAWN_API_VFS_WRITABLE=network
exec systemd-nspawn --boot --directory=root --register=no --keep-unit --link-journal=no --resolv-conf=off \
    --timezone=off --console=passive --network-namespace-path=/proc/self/ns/net \
    --bind-ro="$PWD/machine-id:/etc/machine-id" "$@"
"""


def wait_for(probe, what, within_s=120, step_s=0.5):
    """Poll slowly and for long, because most probes run a command on a machine."""
    return until_sync(probe, what, within_s, step_s)


class Shell:
    """Runs commands and reaches files on a machine, through the namespaces of its first process."""

    name: str
    search_path = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

    def init(self):
        """Return the id of the machine's first process."""
        raise NotImplementedError

    def path(self, path):
        """Return the path by which the test reaches a file of this machine."""
        return Path(f"/proc/{self.init()}/root{path}")

    def write(self, files):
        layers.write(self.path("/"), files)

    def run(self, command, *, user="root", before="", quiet=False, within_s=300):
        """Run a shell command in the user's home directory, and print a transcript for failure reports.

        `before` runs first, and is not printed.
        """
        home = "/root" if user == "root" else f"/home/{user}"
        started = time.monotonic()
        done = subprocess.run(
            [
                *("nsenter", "--all", "--target", str(self.init()), "timeout", str(within_s)),
                *("setpriv", "--reuid", user, "--regid", user, "--init-groups"),
                *("bash", "-ec", f"cd\n{before}\n{command}"),
            ],
            env={"PATH": self.search_path, "HOME": home, "LANG": "C.UTF-8"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
        if not quiet:
            print(
                f"{self.name}$ {command}  # exit {done.returncode} after {time.monotonic() - started:.0f} s"
            )
            print(done.stderr[-2000:] + done.stdout[-2000:], end="")
        assert "Traceback" not in done.stderr
        return done

    def check(self, command, **options):
        """Run a command that must succeed, and return its output."""
        done = self.run(command, **options)
        assert done.returncode == 0, done
        return done.stdout


class Machine(Shell):
    """One machine. It boots when it is first used."""

    def __init__(self, name, folder, stack, network, cgroup, options):
        self.name = name
        self._folder, self.stack, self.network, self._options = folder, stack, network, options
        self._cgroup = cgroup / name
        self._process = self._init = None
        for part in ("upper", "work", "root"):
            (folder / part).mkdir(parents=True)
        hosts = (network.etc(name) / "hosts").read_text()
        layers.write(folder / "upper", {"/etc/hostname": f"{name}\n", "/etc/hosts": hosts})
        # On an overlay, a node takes the machine for a container, and trusts its id only if that is a mount.
        (folder / "machine-id").write_text(f"{uuid.uuid4().hex}\n")

    @property
    def is_on(self):
        return self._process is not None

    def init(self):
        if not self.is_on:
            self.boot()
        return self._init

    def boot(self):
        self._cgroup.mkdir()
        age = f"-{int(time.monotonic())}"
        command = [
            *("sh", "-c", 'echo $$ > "$0" && exec "$@"', self._cgroup / "cgroup.procs"),
            *(
                "setpriv",
                "--pdeathsig",
                "KILL",
                "nsenter",
                f"--net=/run/netns/{self.network.namespace(self.name)}",
            ),
            *("unshare", "--cgroup", "--mount", "--pid", "--mount-proc", "--fork", "--kill-child"),
            *("--time", "--monotonic", age, "--boottime", age),
            *("sh", "-ec", _BOOT, ":".join(map(str, self.stack)), f"--machine={self.name}", *self._options),
        ]
        log = self._folder / "boot.log"
        with log.open("w") as output:
            self._process = subprocess.Popen(
                command,
                cwd=self._folder,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )

        def init():
            assert self._process.poll() is None, log.read_text()
            for file in self._cgroup.glob("*/init.scope/cgroup.procs"):
                return next(filter(_is_init, map(int, file.read_text().split())), None)
            return None

        self._init = wait_for(init, f"systemd starts on {self.name}")
        wait_for(
            lambda: (
                self.run("systemctl is-system-running --wait", quiet=True).stdout
                in ("running\n", "degraded\n")
            ),
            f"{self.name} boots",
        )

    def reboot(self, *others):
        """Reboot, together with other machines. None boots before all have shut down."""
        machines = (self, *others)
        for machine in machines:
            machine.run("systemctl reboot")
        for machine in machines:
            assert machine._process.wait(180) == REBOOTED
            machine.power_off()
        for machine in machines:
            machine.boot()

    def power_off(self):
        """Kill everything at once."""
        if self.is_on:
            remove_cgroup(self._cgroup)
            self._process.wait()
            self._process = None

    def unplug(self):
        """Take the link down and the address away, as before DHCP has answered."""
        self._ip("addr", "flush", "dev", "eth0")
        self.network.cut(self.name)

    def plug_in(self):
        self.network.reconnect(self.name)
        self._ip("addr", "add", f"{self.network.address(self.name)}/24", "dev", "eth0")

    def _ip(self, *words):
        layers.run("ip", "-n", self.network.namespace(self.name), *words)

    def unit(self, name, key):
        """Return a property of a systemd unit."""
        return self.check(f"systemctl show --value --property {key} {name}", quiet=True).strip()


def _is_init(pid):
    """Process ids wrap around, so the first process of a machine need not have the lowest one."""
    try:
        return bool(re.search(r"(?m)^NSpid:.*\t1$", Path(f"/proc/{pid}/status").read_text()))
    except FileNotFoundError, ProcessLookupError:
        return False


@contextlib.contextmanager
def running_machines(folder, names, stack, options=()):
    """Yield machines by name, on which root can log in to each other. Remove them afterwards."""
    cgroup = cgroup_root() / f"{_CGROUP}{os.getpid()}"
    stack = [_site_layer(folder / "site"), *stack]
    with network(names) as wires:
        cgroup.mkdir()
        machines = {name: Machine(name, folder / name, stack, wires, cgroup, options) for name in names}
        try:
            yield machines
        finally:
            try:
                for machine in machines.values():
                    if machine.is_on:
                        machine.run("journalctl --no-pager --lines 15 --unit 'ticketing@*'", within_s=20)
            finally:
                for machine in machines.values():
                    machine.power_off()
                remove_cgroup(cgroup)
                shutil.rmtree(folder)


def _site_layer(root):
    layers.write(
        root,
        {
            "/etc/resolv.conf": "",
            "/root/.ssh/known_hosts": "* "
            + (layers.debian() / "etc/ssh/ssh_host_ed25519_key.pub").read_text(),
            "/root/.ssh/config": "KexAlgorithms curve25519-sha256\n",  # The default takes much more CPU.
            "/etc/ssh/sshd_config.d/quick.conf": "UsePAM no\n",
        },
    )
    layers.run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", root / "root/.ssh/id_ed25519")
    shutil.copy(root / "root/.ssh/id_ed25519.pub", root / "root/.ssh/authorized_keys")
    (root / "etc/systemd/system").mkdir(parents=True)
    for unit in _MASKED:
        (root / "etc/systemd/system" / unit).symlink_to("/dev/null")
    return root


def cgroup_root():
    """Return this process's directory in the cgroup2 hierarchy."""
    mounts = (line.split() for line in Path("/proc/self/mounts").read_text().splitlines())
    mount = next((fields[1] for fields in mounts if fields[2] == "cgroup2"), None)
    if mount is None:
        pytest.fail("cannot boot systemd here: no cgroup2 hierarchy is mounted")
    return Path(mount + Path("/proc/self/cgroup").read_text().rpartition("0::")[2].strip())


def remove_cgroup(cgroup):
    (cgroup / "cgroup.kill").write_text("1")
    wait_for(lambda: "populated 0" in (cgroup / "cgroup.events").read_text(), f"{cgroup} is empty")
    for directory, _, _ in os.walk(cgroup, topdown=False):
        Path(directory).rmdir()


def require_kernel_support(folder):
    """Fail unless this kernel lets the test do everything that a boot needs. Also clean up after killed runs."""
    if os.geteuid() != 0:
        pytest.fail("cannot boot systemd here: it needs root")
    for program in ("debootstrap", "systemd-nspawn", "ip", "nsenter", "ssh-keygen"):
        if not shutil.which(program):
            pytest.fail(f"booting systemd needs {program}; run `.ci/install-packages deploy`")
    with layers.locked():
        _remove_abandoned_cgroups()
        _probe_kernel(folder)


def _remove_abandoned_cgroups():
    for left in cgroup_root().glob(f"{_CGROUP}*"):
        if not Path("/proc", left.name.removeprefix(_CGROUP)).exists():
            remove_cgroup(left)


def _probe_kernel(folder):
    probe = cgroup_root() / _CGROUP
    for what, script in {
        "create namespaces": "unshare --cgroup --mount --pid --net --time --fork --mount-proc true",
        "create a bridge": "unshare --net sh -c 'ip link add type bridge && ip link add type veth'",
        "create a cgroup with cgroup.kill (Linux 5.14)": (
            f"mkdir {probe}$$; trap 'rmdir {probe}$$' EXIT; ls {probe}$$/cgroup.kill"
        ),
        "create device nodes": "mknod null c 1 3; echo > null",
        f"mount an overlay in {folder}": (
            "mkdir l u w r; unshare --mount mount -t overlay overlay -o lowerdir=l,upperdir=u,workdir=w r"
        ),
    }.items():
        done = subprocess.run(["sh", "-ec", script], cwd=folder, capture_output=True, text=True, check=False)
        if done.returncode:
            pytest.fail(f"cannot boot systemd here: unable to {what}: {done.stderr.strip()}")
