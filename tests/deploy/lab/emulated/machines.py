"""Machines that boot the lab's layers under QEMU, with software emulation only.

Each emulator runs in a namespace of the lab's network, and dies with the test process. The test reaches a machine as
an operator does, by SSH from the operator's machine.
"""

import contextlib
import shlex
import subprocess
import uuid

from tests.deploy.lab import layers
from tests.deploy.lab.machines import wait_for
from tests.support.cluster import die_with_parent

EMULATOR = "qemu-system-x86_64"
SLOW_S = 900
"""The limit of a wait. Emulation is over ten times slower than the host, which may also be busy."""
_KERNEL_OPTIONS = (
    *("root=/dev/nvme0n1", "rootwait", "rw", "console=ttyS0", "quiet", "panic=-1"),
    # Programs keep their addresses, so the emulator can reuse the code that it has translated.
    *("norandmaps", "mitigations=off"),
    # The kernel would take the delays of a busy host for faults of its timers.
    *("tsc=nowatchdog", "no_timer_check"),
    # With a deep queue, QEMU 7.2's disk sometimes stops answering while the kernel replays its journal.
    "nvme.io_queue_depth=2",
    # The kernel writes no file in the background, so a power cut loses all data that nobody has synced.
    "sysctl.vm.dirty_writeback_centisecs=0",
)
_FILES = {
    "/etc/systemd/system/address.service": """
[Unit]
Before=network.target network-online.target
[Service]
Type=oneshot
ExecStart=sh -ec 'modprobe -a virtio_pci virtio_net; ip addr add $$ADDRESS/24 dev eth0; ip link set eth0 up'
""",
    # A machine boots up to a second off. The limits keep the delays of a busy host from bending the clock's rate.
    "/etc/systemd/system/clock.service": """
[Unit]
After=address.service
[Service]
ExecStart=chronyd -d 'server ops iburst minpoll 2 maxpoll 2' 'makestep 0.1 -1' 'maxdrift 50' 'maxslewrate 500'
""",
    "/etc/systemd/system/multi-user.target.d/lab.conf": """
[Unit]
Wants=address.service clock.service ssh.service systemd-journal-flush.service
""",
}
_TRIM = """
rm -r /lib/systemd/system-generators /etc/systemd/system/*.wants
cd /lib/systemd/system
rm -r local-fs.target.wants multi-user.target.wants sysinit.target.wants timers.target.wants
rm sockets.target.wants/dbus.socket
ln -sf multi-user.target default.target
"""
"""Debian's other services would take most of the time of a boot."""
_TIME_SERVER = "systemd-run chronyd -d -x 'local stratum 1' allow"
"""`-x` keeps chrony from setting the clock, which the operator's machine shares with the real one."""
_IMAGE = 'mount -t overlay overlay -o "lowerdir=$0" root && mkfs.ext4 -q -d root image 2G'
_BRIDGE = """
addr flush dev eth0
tuntap add tap0 mode tap
link add bridge0 up type bridge
link set eth0 master bridge0
link set tap0 master bridge0 up
"""


class EmulatedMachine:
    """One machine, whose disk starts as a copy of `image`. It is off until `boot`."""

    def __init__(self, name, image, ops):
        self.name, self._ops, self._process = name, ops, None
        self._console, disk = image.with_name(f"{name}.log"), image.with_name(f"{name}.qcow2")
        layers.run("qemu-img", "create", "-f", "qcow2", "-F", "raw", "-b", image, disk)
        layers.run("ip", "-n", ops.network.namespace(name), "-batch", "-", input=_BRIDGE.lstrip())
        address = ops.network.address(name)
        identity = {"hostname": name, "machine_id": uuid.uuid4().hex, "setenv": f"ADDRESS={address}"}
        options = [*_KERNEL_OPTIONS, *(f"systemd.{key}={value}" for key, value in identity.items())]
        mac = f"52:54:00:00:00:{int(address.rpartition('.')[2]):02x}"
        self._command = [
            *(*ops.network.prefix(name), EMULATOR, "-accel", "tcg", "-cpu", "qemu64,+rdrand", "-m", "512"),
            *("-nodefaults", "-display", "none", "-no-reboot", "-serial", "stdio"),
            *("-kernel", next(layers.kernel().glob("boot/vmlinuz-*")), "-append", " ".join(options)),
            # The host's cache outlives a killed emulator in every cache mode, so syncing it would only cost time.
            *("-drive", f"id=disk,if=none,format=qcow2,cache=unsafe,file={disk}"),
            *("-device", "nvme,drive=disk,serial=1"),
            *("-netdev", "tap,id=net,ifname=tap0,script=no,downscript=no"),
            *("-device", f"virtio-net-pci,netdev=net,mac={mac},romfile="),
        ]

    @property
    def is_on(self):
        return self._process is not None

    def run(self, command, **options):
        """Run a shell command as root."""
        ssh = "ssh -o ConnectTimeout=60 -o ServerAliveInterval=20"
        return self._ops.run(f"{ssh} {self.name} {shlex.quote(command)}", **options)

    def check(self, command, **options):
        """Run a command that must succeed, and return its output."""
        done = self.run(command, **options)
        assert done.returncode == 0, done
        return done.stdout

    def _power_on(self):
        with self._console.open("w") as output:
            self._process = subprocess.Popen(
                self._command,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,  # Linux shares the processors by session.
                preexec_fn=die_with_parent,
            )

    def _answers(self):
        assert self._process.poll() is None, self._console.read_text()
        return self.run("true", quiet=True).returncode == 0

    def boot(self, *others):
        """Boot, together with other machines, and wait for SSH. The nodes may still be starting."""
        for machine in (self, *others):
            machine._power_on()
        for machine in (self, *others):
            wait_for(machine._answers, f"{machine.name} boots", SLOW_S, step_s=2)

    def reboot(self, *others):
        """Reboot, together with other machines. None boots before all have shut down."""
        for machine in (self, *others):
            machine.run("systemctl reboot")
        for machine in (self, *others):
            machine._process.wait(SLOW_S)
            # The emulator also exits after a panic.
            assert "reboot: Restarting system" in machine._console.read_text()
        self.boot(*others)

    def power_off(self, *others):
        """Cut the power, together with that of other machines."""
        running = [machine for machine in (self, *others) if machine.is_on]
        for machine in running:
            machine._process.kill()
        for machine in running:
            machine._process.wait()
            machine._process = None


@contextlib.contextmanager
def emulated_machines(folder, names, ops):
    """Yield booted machines by name. They get the layers and the network of `ops`, and their time from it."""
    for name in names:
        ops.network.add(name)
    hosts = {"/etc/hosts": (ops.network.etc(ops.name) / "hosts").read_text()}
    ops.write(hosts)
    ops.check(_TIME_SERVER)
    layers.write(folder / "files", _FILES | hosts)
    layers.in_overlay(ops.stack, folder / "files", _TRIM, "--net")
    (folder / "root").mkdir()
    stack = ":".join(map(str, [folder / "files", *ops.stack]))
    layers.run("unshare", "--mount", "sh", "-c", _IMAGE, stack, cwd=folder)
    machines = {name: EmulatedMachine(name, folder / "image", ops) for name in names}
    try:
        EmulatedMachine.boot(*machines.values())
        yield machines
    finally:
        EmulatedMachine.power_off(*machines.values())
