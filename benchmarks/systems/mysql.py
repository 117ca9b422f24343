"""One MySQL server for the sale's stock, used through mysqlclient."""

import asyncio
import contextlib
import importlib.metadata
import importlib.util
import queue
import secrets
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from typing import Any

from benchmarks.systems.processes import free_ports, wait_until
from benchmarks.systems.system import System, first_line
from tests.support.mysql import mysqld


def install() -> None:
    """Install the server, or exit with the command that installs its driver."""
    if importlib.util.find_spec("MySQLdb") is None:
        sys.exit("The sale on MySQL needs mysqlclient. Run: .ci/install-packages && make mysqlclient")
    mysqld()


class Pool:
    """Lends connections to threads. Its coroutines are those of asyncpg's pool that set up and check a sale."""

    def __init__(self, connections: list[Any]) -> None:
        self._idle: queue.SimpleQueue[Any] = queue.SimpleQueue()
        for connection in connections:
            self._idle.put(connection)

    @contextlib.contextmanager
    def connection(self) -> Iterator[Any]:
        connection = self._idle.get()
        try:
            yield connection
        finally:
            self._idle.put(connection)

    async def fetch(self, script: str) -> list[Any]:
        def run() -> list[Any]:
            with self.connection() as db, db.cursor() as cursor:
                for statement in filter(str.strip, script.split(";")):
                    cursor.execute(statement)
                db.commit()
                return list(cursor.fetchall())

        return await asyncio.to_thread(run)

    execute = fetch


class MySQL(System):
    """Needs root. Its files are in memory, so a commit waits for no disk."""

    name = "mysql"
    title = "MySQL"

    def start(self) -> None:
        certificate, key = self.issue_certificate()
        host, (port,), password = self.hosts[0], free_ports(1), secrets.token_hex(16)
        self._login = {"host": host, "port": port, "user": "shop", "password": password, "database": "shop"}
        (script := self.folder / "init.sql").write_text(
            f"CREATE DATABASE shop;\nCREATE USER shop IDENTIFIED BY '{password}' REQUIRE SSL;\n"
            "GRANT ALL ON shop.* TO shop;\n"
        )
        server = [str(mysqld()), "--no-defaults", "--user=root", f"--datadir={self.folder / 'data'}"]
        server += [f"--ssl-cert={certificate}", f"--ssl-key={key}"]
        subprocess.run([*server, "--initialize", f"--init-file={script}"], check=True, capture_output=True)
        self.run(
            *server,
            f"--bind-address={host}",
            f"--port={port}",
            f"--socket={self.folder}/socket",
            "--mysqlx=0",
        )
        log = self.processes[0].log
        wait_until(lambda: "ready for connections" in log.read_text(), self.title, self.processes)

    @contextlib.asynccontextmanager
    async def pool(self, size: int, _idle_s: int) -> AsyncIterator[Pool]:
        """Yield a pool without an idle limit, because MySQL's would also close the unused connections."""
        connect = importlib.import_module("MySQLdb").connect
        with contextlib.ExitStack() as stack:
            yield Pool(
                [stack.enter_context(connect(**self._login, ssl={"ca": self.ca})) for _ in range(size)]
            )

    def version(self) -> str:
        server = first_line(str(mysqld()), "--version").split()[2]
        return f"MySQL {server}, mysqlclient {importlib.metadata.version('mysqlclient')}"
