"""A project outside the checkout that has installed the packed TypeScript library."""

import hashlib
import json
import os
import shutil

import pytest

from tests.libraries.typescript.guide import GUIDE, LIBRARY, SHOP
from tests.support.mysql import mariadb_server, mysql_server  # noqa: F401 (fixtures)
from tests.support.needs import installed_once, missing
from tests.support.own_network import shared_network
from tests.support.packages import dist, run
from tests.support.postgres import (
    DATABASE,
    USER,
    postgres,  # noqa: F401 (a fixture)
)
from ticketing.testing import TemporaryNode

COMPANIONS = (
    "@electric-sql/pglite@0.6.4",
    "@opentelemetry/api@1.10.0",
    "@opentelemetry/context-async-hooks@3.2.0",
    "@opentelemetry/sdk-metrics@3.2.0",
    "@opentelemetry/sdk-trace@3.2.0",
    "@prisma/extension-read-replicas@0.5.0",
    "bullmq@6.9.14",
    "drizzle-kit@0.31.11",
    "drizzle-orm@0.45.4",
    "esbuild@0.28.2",
    "ioredis@6.2.0",
    "jest@30.5.2",
    "knex@3.3.0",
    "kysely@0.29.10",
    "mysql2@3.27.0",
    "node-cron@4.7.0",
    "postgres@4.4.0",
    "postgres3@npm:postgres@3.4.13",
    "prisma6@npm:prisma@6.19.3",
    "sequelize@6.37.8",
    "typeorm@1.1.4",
    "vitest@5.1.2",
)
"""What applications use beside the library. These are not in its lock file, so that building it stays quick."""


@pytest.fixture(scope="session")
def built():
    if not shutil.which("npm") or not (LIBRARY / "build/test").is_dir():
        missing("the TypeScript library is not built: make build-typescript")


def companions():
    """Return a project with every package but ours. npm takes over a minute to resolve and unpack them."""
    locked = json.loads((LIBRARY / "package-lock.json").read_text())["packages"]
    tools = [
        f"{name}@{locked[f'node_modules/{name}']['version']}" for name in ("pg", "@types/pg", "@types/node")
    ]
    shop = json.loads((SHOP / "package.json").read_text())
    packages = shop["dependencies"] | shop["devDependencies"]
    tools += [f"{name}@{version}" for name, version in packages.items() if "prisma" in name]
    # Prisma's scripts would download its native engines.
    command = ("npm", "install", "--prefer-offline", "--no-audit", "--ignore-scripts", *tools, *COMPANIONS)

    def install(folder):
        folder.mkdir()
        (folder / "package.json").write_text("{}")
        run(*command, cwd=folder)

    key = hashlib.sha256(repr((command, run("node", "--version"))).encode()).hexdigest()[:12]
    return installed_once(f"npm-{key}", install)


@pytest.fixture(scope="session")
def project(built, tmp_path_factory):
    """Follow the guide's installation."""
    application = tmp_path_factory.mktemp("typescript")
    run("cp", "-a", f"{companions()}/.", application)
    (install,) = (script for language, script in GUIDE if language == "sh")
    variables = {
        "npm_config_prefer_offline": "true",
        "npm_config_audit": "false",
        "DIST": str(dist("typescript")),
    }
    with shared_network():
        run("bash", "-ec", install, cwd=application, env=os.environ | variables)
    return application


@pytest.fixture(autouse=True)
def _no_extra_roots(monkeypatch):
    """With extra CAs, which only downloads need, Node parses every root certificate at each start."""
    monkeypatch.delenv("NODE_EXTRA_CA_CERTS", raising=False)


@pytest.fixture(scope="module")
def node():
    """A node that child processes find through the environment."""
    with TemporaryNode() as started, pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.startswith("TICKETING_") and "TESTS" not in name]:
            patch.delenv(name)
        patch.setenv("TICKETING_CONFIG", str(started.config))
        yield started


@pytest.fixture
def database(postgres, monkeypatch):  # noqa: F811
    """An empty database that libpq and `pg` find through the environment."""
    for name, value in {"HOST": postgres.folder, "USER": USER, "DATABASE": postgres.new_database()}.items():
        monkeypatch.setenv(f"PG{name}", str(value))
    monkeypatch.setenv("DATABASE_URL", f"postgresql://{USER}@localhost/{DATABASE}?host={postgres.folder}")
    monkeypatch.setenv("PGOPTIONS", "-c lock_timeout=60s")  # A failed test must not leave a thread waiting.
