"""Temporary MySQL and MariaDB servers. `TICKETING_TESTS_MYSQL` selects another version of MySQL, such as 9.6."""

import getpass
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pymysql
import pytest

from tests.support.needs import conda_program, missing
from ticketing.operate.local.cluster import free_ports

USER = "root"
DATABASE = "shop"
START_S = 180


@dataclass(frozen=True)
class Server:
    """Accepts `USER` without a password, on a Unix socket and on a port of 127.0.0.1."""

    socket: str
    port: int

    def new_database(self) -> str:
        """Create an empty database and return its name."""
        with pymysql.connect(unix_socket=self.socket, user=USER, ssl_disabled=True) as connection:
            connection.query(f"DROP DATABASE IF EXISTS {DATABASE}")
            connection.query(f"CREATE DATABASE {DATABASE}")
        return DATABASE


def mysqld() -> Path:
    return conda_program(f"mysql-{os.environ.get('TICKETING_TESTS_MYSQL', '8.4')}", "mysqld")


@contextmanager
def run_mysql() -> Iterator[Server]:
    unused = ["--mysqlx=0", "--skip-log-bin", "--tls-version=", "--auto-generate-certs=0"]
    unused += ["--performance-schema=0", "--innodb-doublewrite=0"]
    # Other tests need the cores.
    no_spinning = ["--innodb-log-writer-threads=0", "--innodb-sync-spin-loops=0"]
    with _run(str(mysqld()), *unused, *no_spinning, initialize=True) as server:
        yield server


@contextmanager
def run_mariadb() -> Iterator[Server]:
    program = shutil.which("mariadbd") or shutil.which("/usr/sbin/mariadbd")
    if program is None:
        missing("MariaDB is not installed (Debian: apt-get install mariadb-server)")
    # Snapshot isolation is the default in current MariaDB. test_snapshots.py also runs without it.
    with _run(str(program), "--skip-grant-tables", "--loose-innodb-snapshot-isolation=1") as server:
        yield server


@contextmanager
def _run(program: str, *options: str, initialize: bool = False) -> Iterator[Server]:
    with tempfile.TemporaryDirectory(prefix="ticketing-mysql-") as folder:
        data, socket, log = (Path(folder, name) for name in ("data", "socket", "error.log"))
        data.mkdir()
        log.touch()
        command = [program, "--no-defaults", f"--datadir={data}", f"--user={getpass.getuser()}"]
        command += [f"--log-error={log}", f"--secure-file-priv={folder}"]
        command += ["--innodb-flush-log-at-trx-commit=0", *options]
        if initialize and subprocess.run([*command, "--initialize-insecure"], check=False).returncode:
            raise RuntimeError(f"{program} did not create its data directory:\n{log.read_text()}")
        (port,) = free_ports(1)
        command += [f"--socket={socket}", "--bind-address=127.0.0.1", f"--port={port}"]
        with subprocess.Popen(command) as process:
            try:
                deadline = time.monotonic() + START_S
                while "ready for connections" not in log.read_text():
                    if process.poll() is not None or time.monotonic() > deadline:
                        raise RuntimeError(f"{program} did not start:\n{log.read_text()}")
                    time.sleep(0.05)
                yield Server(str(socket), port)
            finally:
                process.kill()


@pytest.fixture(scope="session")
def mysql_server():
    with run_mysql() as server:
        yield server


@pytest.fixture(scope="session")
def mariadb_server():
    with run_mariadb() as server:
        yield server
