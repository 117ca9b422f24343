"""One PostgreSQL server with room for a fleet's connections, used through session-level advisory locks.

Such a lock belongs to a connection, so each concurrent caller keeps its own. Both drivers prepare the two statements.
"""

import contextlib
import secrets
import shutil
import signal
import ssl
import subprocess
from collections.abc import AsyncIterator, Iterator

import asyncpg
import psycopg

from benchmarks.systems.processes import free_ports, wait_until
from benchmarks.systems.system import LockFactory, System, first_line
from tests.support.postgres import binaries

USER = "postgres"
AS_USER = ("setpriv", f"--reuid={USER}", f"--regid={USER}", "--clear-groups", "--pdeathsig=KILL")
"""PostgreSQL refuses to run as root. Changing the user would clear the signal that ends it with its parent."""
LOCK, UNLOCK = (f"SELECT pg_advisory_{verb}(hashtextextended({{}}, 0))" for verb in ("lock", "unlock"))


class Postgres(System):
    """Needs root. Its files are in memory, so a commit waits for no disk."""

    name = "postgres"
    title = "PostgreSQL advisory locks, 1 server"
    stop_signal = signal.SIGQUIT  # SIGKILL would leave its shared memory behind.

    def start(self) -> None:
        certificate, key = self.issue_certificate()
        host, (port,), password = self.hosts[0], free_ports(1), secrets.token_hex(16)
        self._login = {"host": host, "port": port, "user": USER, "password": password}
        (self.folder / "password").write_text(password)
        (self.folder / "hba.conf").write_text("hostssl all all all scram-sha-256\n")
        for path in (self.folder, *self.folder.iterdir()):
            shutil.chown(path, USER)
        initdb = [binaries() / "initdb", "-D", "data", "--pwfile=password", "--no-locale", "-E", "UTF8"]
        subprocess.run(
            [*AS_USER, *initdb, "--auth=scram-sha-256"],
            cwd=self.folder,
            check=True,
            stdout=subprocess.DEVNULL,
        )
        self.run(
            *(*AS_USER, str(binaries() / "postgres"), "-D", "data", "-h", host, "-p", str(port), "-k", ""),
            *("--ssl=on", f"--ssl_cert_file={certificate}", f"--ssl_key_file={key}"),
            *(f"--hba_file={self.folder / 'hba.conf'}", "--max_connections=120"),
        )
        wait_until(self._answers, self.title, self.processes)

    def _connect(self) -> psycopg.Connection:
        return psycopg.connect(**self._login, sslmode="verify-full", sslrootcert=self.ca, autocommit=True)

    def _answers(self) -> bool:
        with contextlib.suppress(psycopg.OperationalError), self._connect():
            return True
        return False

    def pids(self) -> list[int]:
        """Each connection has its own server process."""
        with self._connect() as connection:
            rows = connection.execute("SELECT pid FROM pg_stat_activity WHERE pid <> pg_backend_pid()")
            return [*super().pids(), *(pid for (pid,) in rows)]

    @contextlib.contextmanager
    def blocking(self, client: str) -> Iterator[LockFactory]:
        acquire, release = LOCK.format("%s"), UNLOCK.format("%s")
        with self._connect() as connection, connection.cursor() as cursor:

            @contextlib.contextmanager
            def lock(key: str) -> Iterator[None]:
                cursor.execute(acquire, [key])
                yield
                cursor.execute(release, [key])

            yield lock

    @contextlib.asynccontextmanager
    async def asynchronous(self, client: str) -> AsyncIterator[LockFactory]:
        acquire, release = LOCK.format("$1"), UNLOCK.format("$1")
        tls = ssl.create_default_context(cafile=self.ca)
        idle: list[asyncpg.Connection] = []  # asyncpg's pool would add a query to each release.

        @contextlib.asynccontextmanager
        async def lock(key: str) -> AsyncIterator[None]:
            connection = idle.pop() if idle else await asyncpg.connect(**self._login, ssl=tls)
            await connection.execute(acquire, key)
            yield
            await connection.execute(release, key)
            idle.append(connection)

        try:
            yield lock
        finally:
            for connection in idle:
                connection.terminate()

    def pool(self, size: int, idle_s: int) -> asyncpg.Pool:
        """Return a pool whose connections the server closes after `idle_s` seconds of silence in a transaction."""

        async def keep_settings(_connection: asyncpg.Connection) -> None:
            """Replace the default reset, which would occupy each returned connection for another round trip."""

        return asyncpg.create_pool(
            **self._login,
            ssl=ssl.create_default_context(cafile=self.ca),
            min_size=size,
            max_size=size,
            reset=keep_settings,
            server_settings={"idle_in_transaction_session_timeout": f"{idle_s}s"},
        )

    def version(self) -> str:
        server = first_line(str(binaries() / "postgres"), "--version").split()[2]
        return f"PostgreSQL {server}, psycopg {psycopg.__version__}, asyncpg {asyncpg.__version__}"
