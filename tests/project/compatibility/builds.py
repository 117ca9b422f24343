"""Builds a program of one file against this checkout's library, or against that of `TESTS_RELEASE`."""

import functools
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

from tests.conformance.library import JAVA_OPTIONS, LIBRARIES
from tests.support.cluster import PROJECT, checkout
from tests.support.needs import missing
from tests.support.own_network import shared_network

RELEASE = os.environ.get("TESTS_RELEASE")
RELEASE_BUILDS = {
    "typescript": "npm ci; npm run build",
    "jvm": "mvn --batch-mode --quiet --projects driver --also-make -Dmaven.test.skip package",
}
"""Go and Cargo build their library together with the program."""


def source(folder):
    return checkout(RELEASE, folder) if RELEASE else PROJECT


def build(program, folder):
    """Return the command that runs a program."""
    builders = {".py": _python, ".go": _go, ".rs": _rust, ".mjs": _javascript, ".java": _java}
    return builders[program.suffix](program, folder)


def _run(folder, *command):
    with shared_network():
        done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=600, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@functools.cache
def _library(name):
    # A built driver shows that the language's tools are installed and new enough.
    if reason := next(each.missing for each in LIBRARIES if each.name == name):
        missing(reason, optional=True)
    folder = source("clients") / "clients" / name
    if RELEASE and name in RELEASE_BUILDS:
        _run(folder, "sh", "-ec", RELEASE_BUILDS[name])
    return folder


def _python(program, _folder):
    return [sys.executable, program]


def _go(program, folder):
    shutil.copy(program, folder)
    steps = 'go mod init shop; go mod edit -replace "ticketing=$0"; go mod tidy; go build'
    _run(folder, "sh", "-ec", steps, _library("go"))
    return [folder / "shop"]


def _rust(program, folder):
    # Cargo names the libraries that it has compiled for the driver. A new project would compile them again.
    cargo = "cargo build --locked --all-features --example conformance_driver --message-format json"
    options = []
    for message in map(json.loads, _run(_library("rust"), *cargo.split()).splitlines()):
        # Each library has a folder of its own, and may keep its metadata in a second file.
        for file in map(Path, message.get("filenames", ())):
            options += ["-L", f"dependency={file.parent}"]
            if (name := message["target"]["name"]) in ("ticketing", "tokio"):
                options += ["--extern", f"{name}={file}"]
    _run(folder, "rustc", "--edition=2024", "-Cstrip=debuginfo", *options, program, "-o", "shop")
    return [folder / "shop"]


def _javascript(program, folder):
    (folder / "node_modules").mkdir()
    (folder / "node_modules/ticketing-client").symlink_to(_library("typescript"))
    return ["node", shutil.copy(program, folder)]


def _java(program, _folder):
    jars = _library("jvm") / "driver/target/dependency/*"
    return ["java", *JAVA_OPTIONS, "-enableassertions", "-cp", jars, program]
