"""Builds the JVM worker, and runs it and the servers that Maven provides."""

import contextlib
import re
import shutil
import subprocess
from collections.abc import Sequence
from functools import cache
from pathlib import Path

from benchmarks.systems.processes import PROJECT
from benchmarks.systems.system import first_line

FOLDER = PROJECT / "benchmarks/native/jvm"
WORKER = "benchmark.Worker"


@cache
def build() -> None:
    maven = ["mvn", "--batch-mode", "--quiet", "-Dmaven.test.skip"]
    library = ["--projects", "client", "--also-make", "install"]
    subprocess.run([*maven, *library], cwd=PROJECT / "clients" / "jvm", check=True)
    shutil.rmtree(FOLDER / "target/dependency", ignore_errors=True)  # An older jar could hide the new one.
    subprocess.run([*maven, "compile", "dependency:copy-dependencies"], cwd=FOLDER, check=True)


def command(main: str, *options: str) -> list[str]:
    return ["java", *options, "-cp", f"{FOLDER}/target/classes:{FOLDER}/target/dependency/*", main]


def versions(*artifacts: str) -> str:
    pinned = dict(re.findall(r">(\S+)</artifactId>\s*<version>(.+)<", (FOLDER / "pom.xml").read_text()))
    java = first_line("java", "--version").split()[1]
    return ", ".join([f"Java {java}", *(f"{name} {pinned[name]}" for name in artifacts)])


def compiling_s(pids: Sequence[int]) -> float:
    """Return the CPU time that the just-in-time compilers of these processes have used."""
    used_ns = 0
    for thread in (each for pid in pids for each in Path(f"/proc/{pid}/task").iterdir()):
        with contextlib.suppress(OSError):  # The thread has ended.
            if "Compiler" in (thread / "comm").read_text():
                used_ns += int((thread / "schedstat").read_text().split()[0])
    return used_ns / 1e9
