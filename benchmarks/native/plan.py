"""The languages and their clients."""

import json
import re
import subprocess
from collections.abc import Callable
from functools import cache
from typing import NamedTuple

from benchmarks.support import jvm
from benchmarks.systems.ours import ThreeNodes
from benchmarks.systems.processes import PROJECT, python_module
from benchmarks.systems.redis import Redis
from benchmarks.systems.system import first_line

FOLDER = PROJECT / "benchmarks" / "native"
SPEED = "libraries"


class Row(NamedTuple):
    """A client, by its name in the worker and its title in the table, and the name of its system."""

    client: str
    title: str
    system: str


class Program(NamedTuple):
    """A built worker, and the versions of its runtime and third-party clients."""

    command: list[str]
    versions: str = ""
    warm_up_s: float = 0.5
    """A just-in-time compiler needs longer, or its own work counts as the client's CPU time."""


class Language(NamedTuple):
    """The first row is the project's own library."""

    name: str
    build: Callable[[], Program]
    rows: tuple[Row, ...]


@cache
def build_typescript() -> Program:
    folder = FOLDER / "node"
    subprocess.run(["make", "--silent", "build-typescript"], cwd=PROJECT, check=True)
    installed = folder / "node_modules" / ".package-lock.json"
    if not installed.exists() or installed.stat().st_mtime < (folder / "package-lock.json").stat().st_mtime:
        subprocess.run(["npm", "ci", "--silent", "--prefer-offline"], cwd=folder, check=True)
    rivals = json.loads((folder / "package.json").read_text())["dependencies"]
    versions = [f"Node {first_line('node', '--version').removeprefix('v')}", *map(" ".join, rivals.items())]
    return Program(["node", "--expose-gc", str(folder / "worker.mjs")], ", ".join(versions), warm_up_s=2)


@cache
def build_go() -> Program:
    folder = FOLDER / "go"
    subprocess.run(["go", "build", "-o", "build/worker"], cwd=folder, check=True)
    required = dict(re.findall(r"^\t(\S+) v(\S+)$", (folder / "go.mod").read_text(), re.MULTILINE))
    versions = [
        f"Go {first_line('go', 'env', 'GOVERSION').removeprefix('go')}",
        f"redsync {required['github.com/go-redsync/redsync/v4']}",
    ]
    return Program([str(folder / "build" / "worker")], ", ".join(versions))


@cache
def build_jvm() -> Program:
    jvm.build()
    return Program(jvm.command(jvm.WORKER), jvm.versions("redisson"), warm_up_s=10)


@cache
def build_rust() -> Program:
    """This worker has no rival, and does not measure its heap."""
    folder = PROJECT / "clients" / "rust"
    build = ["cargo", "build", "--quiet", "--locked", "--release", "--target-dir", "target"]
    subprocess.run([*build, "--example", "benchmark_worker"], cwd=folder, check=True)
    return Program([str(folder / "target/release/examples/benchmark_worker")])


REFERENCE = Language(
    "raw",
    lambda: Program(python_module("benchmarks.native.raw_worker")),
    (Row("raw", "raw client", ThreeNodes.name),),
)
LANGUAGES = (
    Language(
        "typescript",
        build_typescript,
        (
            Row("ticketing", "TypeScript library", ThreeNodes.name),
            Row("redis-semaphore", "redis-semaphore", Redis.name),
        ),
    ),
    Language(
        "go",
        build_go,
        (
            Row("ticketing", "Go library", ThreeNodes.name),
            Row("redsync", "redsync", Redis.name),
        ),
    ),
    Language(
        "jvm",
        build_jvm,
        (
            Row("ticketing", "JVM library", ThreeNodes.name),
            Row("redisson", "Redisson", Redis.name),
        ),
    ),
)
