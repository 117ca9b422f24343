"""Three CP members of Hazelcast, in memory and without TLS, which its free edition lacks."""

import json
import re

from benchmarks.support import jvm
from benchmarks.systems.processes import free_ports, wait_until
from benchmarks.systems.system import System

# Hazelcast asks for access to these on Java 9 and later, and is slower without it.
_OPENED = (
    "java.base/java.lang",
    "java.base/sun.nio.ch",
    "java.base/jdk.internal.ref",
    "java.management/sun.management",
    "jdk.management/com.sun.management.internal",
)
COMMON = (
    "--add-modules=java.se",
    *(f"--add-opens={package}=ALL-UNNAMED" for package in _OPENED),
    "-Dhazelcast.phone.home.enabled=false",
)


class Hazelcast(System):
    """The members find each other by their addresses, and look for no others."""

    name = "hazelcast"

    def start(self) -> None:
        ports = free_ports(3)
        self.addresses = [f"{host}:{port}" for host, port in zip(self.hosts, ports, strict=True)]
        for host, port in zip(self.hosts, ports, strict=True):
            network = {
                "port": {"port": port, "auto-increment": False},
                "interfaces": {"enabled": True, "interfaces": [host]},
                "join": {
                    "auto-detection": {"enabled": False},
                    "multicast": {"enabled": False},
                    "tcp-ip": {"enabled": True, "member-list": self.addresses},
                },
            }
            config = self.folder / f"{port}.yaml"
            config.write_text(
                json.dumps({"hazelcast": {"network": network, "cp-subsystem": {"cp-member-count": 3}}})
            )
            options = (*self.options, *COMMON, f"-Dhazelcast.config={config}")
            self.run(*jvm.command("com.hazelcast.core.server.HazelcastMemberStarter", *options))
        wait_until(
            lambda: all("CP Subsystem is initialized" in one.log.read_text() for one in self.processes),
            self.name,
            self.processes,
            within_s=180,
        )

    def leader(self) -> int | None:
        """Return the leader of the default group, which exists from the first lock on. Only the log names it."""
        log = self.processes[0].log.read_text()
        groups = re.findall(r"(?s)Members \{groupId: default.*?\n\]", log)
        found = groups and re.search(r"\[([\d.]+)\](:\d+)\} - LEADER", groups[-1])
        return self.addresses.index(found[1] + found[2]) if found else None
