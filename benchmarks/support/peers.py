"""Installs etcd, PostgreSQL, Redis and their clients, outside the project's environment."""

import importlib
import os
import shutil
import subprocess
import sys
from typing import Any

from benchmarks.systems.processes import PROJECT
from tests.support.postgres import binaries

TOOLS = PROJECT / ".bench"
"""The folder for everything that benchmarks install or write."""
LIBRARIES = TOOLS / f"libraries-{sys.implementation.cache_tag}"
CLIENTS = ("redis==8.1.0", "hiredis==3.5.0", "grpcio==1.85.3")
PROGRAMS = {"redis-server": "redis-server", "etcd": "etcd-server"}
"""The Debian package of each program."""


def install() -> None:
    """Install what is missing, or exit with the command that does."""
    missing = [package for program, package in PROGRAMS.items() if not shutil.which(program)]
    if missing := missing + ([] if binaries() else ["postgresql"]):
        command = ["apt-get", "install", "-y", "-qq", "--no-install-recommends", *missing]
        if os.geteuid() != 0 or shutil.which("apt-get") is None:
            sys.exit(
                f"The comparison needs etcd, PostgreSQL and Redis. On Debian, run as root: {' '.join(command)}"
            )
        environment = {**os.environ, "DEBIAN_FRONTEND": "noninteractive", "RUNLEVEL": "1"}
        subprocess.run(["apt-get", "update", "-qq"], check=True, env=environment)
        subprocess.run(command, check=True, env=environment, stdout=subprocess.DEVNULL)
    if not all((LIBRARIES / f"{pin.replace('==', '-')}.dist-info").exists() for pin in CLIENTS):
        shutil.rmtree(LIBRARIES, ignore_errors=True)
        pip = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
        subprocess.run([*pip, "--target", str(LIBRARIES), *CLIENTS], check=True)


def client_library(module: str) -> Any:
    """Import a module of the pinned clients."""
    if str(LIBRARIES) not in sys.path:
        install()
        sys.path.insert(0, str(LIBRARIES))
    return importlib.import_module(module)
