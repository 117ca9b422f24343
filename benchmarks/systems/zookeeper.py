"""Three ZooKeeper servers without TLS, with their files in memory."""

import contextlib
import socket

from benchmarks.support import jvm
from benchmarks.systems.processes import free_ports, wait_until
from benchmarks.systems.system import LEASE_S, System


class ZooKeeper(System):
    """Its options are lines of zoo.cfg, and options of the JVM if they begin with a dash."""

    name = "zookeeper"

    def start(self) -> None:
        ports = iter(free_ports(9))
        self._clients = [(host, next(ports)) for host in self.hosts]
        self.addresses = [f"{host}:{port}" for host, port in self._clients]
        flags = [option for option in self.options if option.startswith("-")]
        lines = [
            *(
                "initLimit=100",
                "syncLimit=4",
                f"maxSessionTimeout={LEASE_S * 1000}",
                "admin.enableServer=false",
            ),
            *(option for option in self.options if option not in flags),
        ]
        for number, host in enumerate(self.hosts):
            lines.append(f"server.{number + 1}={host}:{next(ports)}:{next(ports)};{self.addresses[number]}")
        for number in "123":
            data = self.folder / number
            data.mkdir()
            (data / "myid").write_text(number)
            (data / "zoo.cfg").write_text("\n".join([f"dataDir={data}", *lines]))
            self.run(
                *jvm.command("org.apache.zookeeper.server.quorum.QuorumPeerMain", *flags), f"{data}/zoo.cfg"
            )
        wait_until(lambda: self.leader() is not None, self.name, self.processes)

    def leader(self) -> int | None:
        """Return the index of the leader, if both others follow it."""
        modes = []
        for address in self._clients:
            with contextlib.suppress(OSError), socket.create_connection(address, timeout=5) as server:
                server.sendall(b"srvr")
                modes += [line.split()[1] for line in server.makefile() if line.startswith("Mode:")]
        return modes.index("leader") if sorted(modes) == ["follower", "follower", "leader"] else None
