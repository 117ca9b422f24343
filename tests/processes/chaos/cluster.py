"""The cluster from an operator's side: created by `ticketing init`, polled over the admin API, changed by commands."""

import asyncio
import json
import ssl
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp

from tests.processes.chaos.machines import Machine
from tests.support.cluster import COMMAND, CommandResult, environment
from tests.support.namespaces import Network
from ticketing.common.inputs.client_file import read_admin_file

OPERATOR = "ops"
POLL_EVERY_S = 0.4
ANSWER_S = 1.0
FOLDER = "ticketing-cluster"


class ClusterView(NamedTuple):
    """The result of one status poll."""

    at: float
    leader: str | None
    """The machine of the serving leader."""
    voters: frozenset[str]
    """Machines whose current process is a voter, according to both itself and the leader."""
    whole: bool
    """Every node is a voter and no membership change is in progress."""
    members: frozenset[str] = frozenset()
    """The incarnations of the leader's members."""


NOTHING = ClusterView(0.0, None, frozenset(), whole=False)


class ChaosCluster:
    """The cluster directory, the node machines and their last polled status."""

    def __init__(self, folder: Path, network: Network, nodes: int, spares: int) -> None:
        self.folder = folder
        self.home = folder / "ops"
        self.home.mkdir(parents=True)
        self.nodes = nodes
        names = [f"n{number}" for number in range(1, nodes + spares + 1)]
        self.machines = {name: Machine(name, folder / "hosts" / name, network) for name in names}
        self.seen = NOTHING
        self.on_poll: Callable[[], None] = lambda: None
        self.failed_commands: list[str] = []
        """Failed operator commands with their error output."""
        self._voters: dict[str, int] = {}
        """By machine: the pid last seen as a voter."""
        self._http: aiohttp.ClientSession | None = None

    @property
    def config(self) -> Path:
        return self.home / FOLDER

    @property
    def node_hosts(self) -> list[Machine]:
        """The machines that host a node, ordered by node name."""
        found = [machine for machine in self.machines.values() if machine.node_name is not None]
        return sorted(found, key=lambda machine: machine.node_name or "")

    async def make(self, *, by_majority: bool = False) -> None:
        """Create the cluster directory and copy each node's folder to its host."""
        hosts = list(self.machines.values())[: self.nodes]
        words = [word for machine in hosts for word in ("--host", machine.address)]
        # Automatic recovery would hide a majority that was lost by mistake.
        recovery = "--recover-with=majority" if by_majority else "--no-auto-recover"
        ended = await self.run("init", recovery, "--nodes", str(self.nodes), *words, must=True)
        assert ended.status == 0
        for number, machine in enumerate(hosts, start=1):
            machine.receive(f"node-{number}", self.config / f"node-{number}")
        access = read_admin_file(self.config / "admin.toml")
        ca_file = str(self.config / "ca" / "ca.pem")
        self._http = aiohttp.ClientSession(
            headers={"Authorization": f"Bearer {access.token}"},
            connector=aiohttp.TCPConnector(ssl=ssl.create_default_context(cafile=ca_file)),
            timeout=aiohttp.ClientTimeout(total=ANSWER_S),
        )

    async def close(self) -> None:
        if self._http is not None:
            await self._http.close()

    # --- commands

    async def run(self, *words: str, within_s: float = 60.0, must: bool = False) -> CommandResult:
        """Run a `ticketing` command."""
        process = await asyncio.create_subprocess_exec(
            *COMMAND,
            *words,
            cwd=self.home,
            env=environment(),
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
        )
        try:
            async with asyncio.timeout(within_s):
                out, error = await process.communicate()
        except TimeoutError:
            process.kill()
            out, error = await process.communicate()
        finally:
            if process.returncode is None:
                process.kill()
                await process.wait()
        assert process.returncode is not None
        ended = CommandResult(process.returncode, out.decode(), error.decode())
        if ended.status:
            self.failed_commands.append(
                f"ticketing {' '.join(words)} -> {ended.status}: {ended.error.strip()[-500:]}"
            )
            assert not must, self.failed_commands[-1]
        assert "Traceback" not in ended.error, f"ticketing {' '.join(words)}: {ended.error}"
        return ended

    async def post(self, machine: Machine, path: str, body: dict[str, Any]) -> int:
        """Send an admin request. Return its HTTP status, or 0 if there was no response."""
        assert self._http is not None
        try:
            async with self._http.post(f"https://{machine.address}:7225{path}", json=body) as response:
                await response.read()
                return response.status
        except aiohttp.ClientError, TimeoutError, OSError:
            return 0

    # --- status

    async def watch(self) -> None:
        """Poll until cancelled."""
        while True:
            began = time.monotonic()
            await self.poll()
            await asyncio.sleep(max(0.05, began + POLL_EVERY_S - time.monotonic()))

    async def poll(self) -> ClusterView:
        """Poll every running node and combine the results."""
        polled = [machine for machine in self.node_hosts if machine.running and not machine.paused]
        responses = await asyncio.gather(*(self._status(machine) for machine in polled))
        statuses = {
            machine.name: response
            for machine, response in zip(polled, responses, strict=True)
            if response is not None and response["process"]["pid"] == machine.pid
        }
        self.seen = _summarize(statuses, [machine.name for machine in self.node_hosts])
        self._voters.update({name: int(statuses[name]["process"]["pid"]) for name in self.seen.voters})
        self.on_poll()
        return self.seen

    def votes(self, machine: Machine) -> bool:
        """Return whether the machine's current process has been seen as a voter."""
        return machine.running and self._voters.get(machine.name) == machine.pid

    async def _status(self, machine: Machine) -> dict[str, Any] | None:
        assert self._http is not None
        try:
            async with self._http.get(f"https://{machine.address}:7225/v1/status") as response:
                return json.loads(await response.read()) if response.status == 200 else None
        except aiohttp.ClientError, TimeoutError, OSError:
            return None

    async def until(self, ready: Callable[[ClusterView], bool], within_s: float) -> bool:
        """Wait for a condition, and return whether it held in time."""
        deadline = time.monotonic() + within_s
        while not ready(self.seen):
            if time.monotonic() > deadline:
                return False
            await asyncio.sleep(0.05)
        return True

    async def until_complete(self, within_s: float) -> bool:
        """Wait until every node is a voter."""
        since = time.monotonic()
        return await self.until(lambda seen: seen.whole and seen.at > since, within_s)

    async def members(self, within_s: float) -> frozenset[str]:
        """Return the incarnations of the members, once every node is a voter."""
        assert await self.until(lambda seen: seen.whole, within_s), "a node does not vote"
        return self.seen.members

    def leader(self) -> Machine | None:
        """Return the leader's machine as of the last poll."""
        return self.machines[self.seen.leader] if self.seen.leader is not None else None


def _summarize(statuses: Mapping[str, Any], node_hosts: list[str]) -> ClusterView:
    now = time.monotonic()
    serving = [name for name, status in statuses.items() if status["serving"]]
    if not serving:
        return ClusterView(now, None, frozenset(), whole=False)
    # Two nodes can briefly both claim to serve, and the higher term wins.
    leader = max(serving, key=lambda name: int(statuses[name]["raft"]["term"]))
    leader_status = statuses[leader]
    raft = leader_status["raft"]
    members = {member["incarnation"]: member for member in raft["members"]}
    voters = frozenset(
        name
        for name, status in statuses.items()
        if status["role"] in ("leader", "follower")
        and members.get(status["incarnation"], {}).get("role") == "voter"
    )
    whole = (
        not raft["joint"]
        and not leader_status["membership"]["replacements"]
        and len(members) == len(node_hosts)
        and voters == frozenset(node_hosts)
    )
    return ClusterView(now, leader, voters, whole, frozenset(members))
