"""A real sshd in a network namespace, with private keys, accounts and /var/lib."""

import contextlib
import shutil
import subprocess
import time
from pathlib import Path

from tests.support.namespaces import network
from tests.support.needs import missing, need_namespaces

SERVICE_UID = 64_010
SSHD = "/usr/sbin/sshd"


def _write_files(directory, etc):
    """Write keys, accounts and a configuration that uses nothing from the user's own ~/.ssh."""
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
    users = {"root": 0, "ticketing": SERVICE_UID, "sshd": SERVICE_UID + 1, "guest": SERVICE_UID + 2}
    shutil.copy(directory / "user_key.pub", directory / "var/lib/authorized_keys")
    (etc / "passwd").write_text("".join(f"{name}:*:{uid}:{uid}::/:/bin/sh\n" for name, uid in users.items()))
    (etc / "group").write_text("".join(f"{name}:*:{uid}:\n" for name, uid in users.items()))
    if Path("/etc/sudoers").exists():
        (etc / "sudoers").write_text(
            "Defaults !fqdn, !syslog, !pam_session\nguest ALL=(root) NOPASSWD: ALL\n"
        )
    (etc / "shadow").write_text("".join(f"{name}:*:::::::\n" for name in users))


@contextlib.contextmanager
def running_sshd(directory, host):
    """Serve `host`, whose /var/lib is `directory`/var/lib. The script `directory`/ssh reaches it."""
    need_namespaces()
    (directory / "var/lib/ticketing").mkdir(parents=True)
    with network([host]) as created, (directory / "sshd.log").open("w") as log:
        _write_files(directory, created.etc(host))
        ssh = " ".join([*created.prefix(host), shutil.which("ssh")])
        (directory / "ssh").write_text(f'#!/bin/sh\nexec {ssh} -F {directory}/ssh_config "$@"\n')
        (directory / "ssh").chmod(0o755)
        # `ip netns exec` keeps these mounts private.
        script = (
            f"mount --bind {directory}/var/lib /var/lib; mount -t tmpfs none /run; mkdir -m 755 /run/sshd;"
            f" exec setpriv --pdeathsig KILL {SSHD} -D -e -f {directory}/sshd_config"
        )
        with subprocess.Popen([*created.prefix(host), "sh", "-ec", script], stderr=log) as process:
            try:
                deadline = time.monotonic() + 20
                while "Server listening" not in (text := Path(log.name).read_text()):
                    assert process.poll() is None, text
                    assert time.monotonic() < deadline, text
                    time.sleep(0.02)
                yield
            finally:
                process.kill()
