"""Real nodes on virtual time behind real admin servers, so that each answers as its role and state demand."""

import asyncio
import contextlib
import io
import itertools

from tests.server.node.fake_shell import OWNER, VirtualCluster
from tests.support.cli_in_process import run
from ticketing.common.units import MS
from ticketing.operate.api_client.client import AdminAccess
from ticketing.protocol import frames
from ticketing.protocol.reports.models import ProcessStatus
from ticketing.protocol.rights import Rights
from ticketing.server.admin import AdminServer
from ticketing.server.history.worker import HistoryWorker
from ticketing.server.shell.exception_handler import ExceptionHandler
from ticketing.server.shell.log import Log
from ticketing.server.shell.net.listener import bind_all, port_of
from ticketing.server.shell.settings import HistorySettings, ServerSettings

ADMIN, VIEWER = "an-admin-token-of-the-tests", "a-read-only-token-of-the-tests"


class VirtualAdmin(VirtualCluster):
    """Time stands still during a command, unless it changes the cluster."""

    def __init__(self, folder):
        super().__init__()
        self._folder = folder
        self._log = Log(io.StringIO(), form="text")
        self._addresses = dict.fromkeys(self.machines, "127.0.0.1:0")
        self._servers = {}
        self._owners = itertools.count(OWNER)

    async def __aenter__(self):
        for machine in self.machines:
            await self.boot(machine)
        self.settle()
        self.cover_all_leases()
        self.configure(self.leader)
        return self

    async def __aexit__(self, *_):
        for machine in list(self._servers):
            await self.crash(machine)
        self._log.close()

    async def boot(self, machine):
        node, state = machine.start(), self._folder / machine.spec.name
        state.mkdir(exist_ok=True)
        settings = ServerSettings(
            node=machine.settings,
            listen_client="",
            state_dir=state,
            admin_tokens=(ADMIN,),
            read_only_tokens=((VIEWER, Rights("viewer")),),
        )
        # The virtual wall clock has a fixed date, so nothing may count as old.
        history = HistoryWorker(
            node, state, HistorySettings(max_age_ms=1 << 50), self._log, machine.disk_fault
        )
        server = AdminServer(
            node,
            self._log,
            ExceptionHandler(self._log),
            settings=lambda: settings,
            loaded=dict,
            process_status=ProcessStatus,
            reload=None,
            history=history,
        )
        sockets = bind_all("admin", self._addresses[machine])
        self._addresses[machine] = f"127.0.0.1:{port_of(sockets[0])}"
        stack = self._servers[machine] = contextlib.AsyncExitStack()
        stack.push_async_callback(history.close, saving=False)
        stack.callback(asyncio.create_task(history.run()).cancel)
        stack.push_async_callback(server.close)
        await server.start(sockets, lambda: None)

    async def crash(self, machine):
        await self._servers.pop(machine).aclose()
        machine.kill()

    def configure(self, first, token=ADMIN):
        """Write an admin.toml that lists this machine first."""
        machines = sorted(self.machines, key=lambda machine: machine is not first)
        self.access = AdminAccess(tuple((each.spec.name, self._addresses[each]) for each in machines), token)
        nodes = "".join(
            f'[[nodes]]\nname = "{name}"\nadmin = "{address}"\n' for name, address in self.access.nodes
        )
        (self._folder / "admin.toml").touch(mode=0o600)
        (self._folder / "admin.toml").write_text(f'token = "{token}"\n{nodes}')

    def client(self, name):
        client = self.connect(self.leader)
        client.send(frames.encode_hello(name.encode()))
        return client

    def ask(self, client, *keys, lease=60, limit=0):
        """Request a lock, a key set or a permit, and let all nodes apply the result."""
        client.send(
            frames.encode_w(200, lease, next(self._owners), [key.encode() for key in keys], limit, 0, 0)
        )
        self.world.run(200 * MS)

    async def cli(self, command, code=0):
        """Return a command's JSON result, or everything that it printed."""
        done = asyncio.create_task(
            asyncio.to_thread(run, self._folder, f"{command} --admin-config admin.toml", code)
        )
        while "revoke" in command and not (await asyncio.wait([done], timeout=0.005))[0]:
            for machine in self.serving():
                machine.end_iteration()
            self.world.run(5 * MS)
        return await done
