"""A real sshd for each test host, with private keys, accounts and /var/lib."""

import shutil
import subprocess
import time
from pathlib import Path

from tests.operations.needs import missing

SERVICE_UID = 64_010
SSHD = "/usr/sbin/sshd"


def write_ssh_files(directory, network, hosts):
    """Write keys, configuration and an `ssh` wrapper that uses nothing from the user's own ~/.ssh."""
    if not (Path(SSHD).exists() and shutil.which("ssh")):
        missing("this test needs ssh and sshd (Debian: apt-get install openssh-server)")
    for name in ("host_key", "user_key"):
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", directory / name], check=True)
    (directory / "known_hosts").write_text("*.example " + (directory / "host_key.pub").read_text())
    (directory / "ssh_config").write_text(
        f"IdentityFile {directory}/user_key\nIdentitiesOnly yes\nIdentityAgent none\n"
        f"UserKnownHostsFile {directory}/known_hosts\nStrictHostKeyChecking yes\nKexAlgorithms curve25519-sha256\n"
    )
    (directory / "sshd_config").write_text(
        f"HostKey {directory}/host_key\nAuthorizedKeysFile /var/lib/authorized_keys\n"
        "StrictModes no\nPidFile none\nUsePAM no\nAuthenticationMethods publickey\n"
    )
    (directory / "ssh").write_text(f'#!/bin/sh\nexec {shutil.which("ssh")} -F {directory}/ssh_config "$@"\n')
    (directory / "ssh").chmod(0o755)
    users = {"root": 0, "ticketing": SERVICE_UID, "sshd": SERVICE_UID + 1, "guest": SERVICE_UID + 2}
    for host in hosts:
        shutil.copy(directory / "user_key.pub", host.path("/var/lib/authorized_keys"))
        etc = network.etc(host.name)
        (etc / "passwd").write_text(
            "".join(f"{name}:*:{uid}:{uid}::/:/bin/sh\n" for name, uid in users.items())
        )
        (etc / "group").write_text("".join(f"{name}:*:{uid}:\n" for name, uid in users.items()))
        if Path("/etc/sudoers").exists():
            (etc / "sudoers").write_text(
                "Defaults !fqdn, !syslog, !pam_session\nguest ALL=(root) NOPASSWD: ALL\n"
            )
        (etc / "shadow").write_text("".join(f"{name}:*:::::::\n" for name in users))


def start_sshd(directory, host):
    script = (
        f"mount -t tmpfs none /run && mkdir -m 755 /run/sshd && exec {SSHD} -D -e -f {directory}/sshd_config"
    )
    process = host.spawn("sshd", ["sh", "-c", script])
    deadline = time.monotonic() + 20
    while "Server listening" not in (log := host.log("sshd").read_text()):
        assert process.poll() is None, log
        assert time.monotonic() < deadline, log
        time.sleep(0.02)
