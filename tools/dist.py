"""Build the release packages into `dist/`, with an SBOM and checksums. `make dist` runs this and then tests them.

Each package is built from a copy of its sources, so that the results of earlier builds cannot get into it.
"""

import argparse
import hashlib
import os
import platform
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.support.source_tree import PROJECT, copy_paths, copy_sources
from ticketing import __version__

SBOM = f"ticketing-{__version__}.cdx.json"
UV = (sys.executable, "-m", "uv")
UV_BUILD = (*UV, "build", "--no-create-gitignore", "--python", sys.executable)
COMPILED_WHEEL = "ticketing_server-*-cp3*.whl"
"""A pattern, because the name depends on the machine that builds the wheel."""
CHECKSUMS = "SHA256SUMS"
MAVEN_MODULES = ("client", "junit", "opentelemetry", "shedlock", "shedlock-default", "spring")


class BuildError(Exception):
    """A package cannot be built. The message includes the tool's output."""


def run(*command: str | Path, cwd: Path, **variables: str) -> str:
    """Run a build tool with extra environment variables, and return its output. Raise `BuildError` if it fails."""
    try:
        done = subprocess.run(
            command,
            cwd=cwd,
            env=os.environ | variables,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
    except FileNotFoundError:
        raise BuildError(f"{command[0]} is not installed; see Release in CONTRIBUTING.md") from None
    if done.returncode:
        raise BuildError(f"{done.stdout}\n`{' '.join(map(str, command))}` exited with {done.returncode}")
    return done.stdout


def build_python_distribution(project: Path, dist: Path) -> None:
    """Build a source distribution, and a pure wheel from that. Raise `BuildError` on a warning."""
    command = (*UV_BUILD, "--out-dir", dist)
    # setuptools announces deprecations as Python warnings, and logs its other warnings.
    output = run(
        *command, cwd=project, PYTHONWARNINGS="default", PYTHONDONTWRITEBYTECODE="", TICKETING_COMPILE="0"
    )
    if re.search(r"(?im)^warning\b|warning: ", output):
        raise BuildError(f"{output}\nthe build printed a warning; fix it before it becomes an error")


def python(work: Path, dist: Path) -> None:
    copy_sources(work, "clients/python")
    for project in (work, work / "clients/python"):
        build_python_distribution(project, dist)


def compiled(work: Path, dist: Path) -> None:
    """Build the server's compiled wheel, for this machine's Python and platform."""
    libc, version = platform.libc_ver()
    # With this tag, an installer refuses a host whose glibc may be too old to load the modules.
    tag = f"manylinux_{'_'.join(version.split('.')[:2])}_{platform.machine()}"
    options = [f"--config-setting=--build-option=--plat-name={tag}"] if libc == "glibc" else []
    # This takes the path of a user's `pip install`, which falls back to pure Python, so the result needs a check.
    output = run(*UV_BUILD, "--out-dir", "built", *options, cwd=copy_sources(work), TICKETING_COMPILE="")
    if (wheel := next((work / "built").glob(COMPILED_WHEEL), None)) is None:
        raise BuildError(
            f"{output}\nthe node was not compiled; see docs/operations/compile.md for what that needs"
        )
    shutil.move(wheel, dist)


def rust(work: Path, dist: Path) -> None:
    crate = copy_paths(work, "clients/rust") / "clients/rust"
    # The installation test compiles the crate, so Cargo need not.
    run("cargo", "package", "--locked", "--no-verify", "--target-dir", "target", cwd=crate)
    shutil.copy(crate / f"target/package/ticketing-{__version__}.crate", dist)


def typescript(work: Path, dist: Path) -> None:
    package = copy_paths(work, "clients/typescript") / "clients/typescript"
    run("npm", "ci", "--prefer-offline", "--no-audit", cwd=package)
    run("npm", "pack", "--pack-destination", dist, cwd=package)


def go(work: Path, dist: Path) -> None:
    """A module proxy cannot serve a module whose path has no host name, so users unpack an archive."""
    modules = copy_paths(work, "clients/go") / "clients/go"
    _archive(modules, "ticketing-go", dist / f"ticketing-go-{__version__}.tar.gz")


def jvm(work: Path, dist: Path) -> None:
    """The archive has the layout of a Maven repository."""
    parent = copy_paths(work, "clients/jvm") / "clients/jvm"
    options = ("--batch-mode", "--quiet", "-Prelease", "-Dmaven.test.skip", "-DincludeScope=runtime")
    # The SBOM is made from the copied dependencies.
    goals = ("package", "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies")
    run("mvn", *options, "--projects", ",".join(MAVEN_MODULES), *goals, cwd=parent)
    for module in ("parent", *MAVEN_MODULES):
        name = f"ticketing-{module}-{__version__}"
        folder = work / f"repository/ticketing-{module}/{__version__}"
        folder.mkdir(parents=True)
        shutil.copy(parent / ("" if module == "parent" else module) / "pom.xml", folder / f"{name}.pom")
        if module != "parent":
            shutil.copy(parent / module / f"target/{name}.jar", folder)
        if (parent / module / "src").is_dir():
            for classifier in ("sources", "javadoc"):
                # Moved, so that the SBOM does not list them as packages.
                shutil.move(parent / module / f"target/{name}-{classifier}.jar", folder)
    _archive(work / "repository", "ticketing", dist / f"ticketing-maven-{__version__}.tar.gz")


def chart(work: Path, dist: Path) -> None:
    source = "ticketing/deploy/chart"
    run("helm", "package", copy_paths(work, source) / source, "--destination", work, cwd=work)
    # Helm's own name for it would look like that of the npm package.
    shutil.move(work / f"ticketing-{__version__}.tgz", dist / f"ticketing-chart-{__version__}.tgz")


BUILDERS: dict[str, Callable[[Path, Path], None]] = {
    builder.__name__: builder for builder in (compiled, jvm, python, typescript, rust, go, chart)
}
"""Each takes a directory to work in, and the directory for the finished packages."""


def _archive(folder: Path, name: str, file: Path) -> None:
    def without_owner(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""
        return member

    with tarfile.open(file, "w:gz") as archive:
        archive.add(folder, name, filter=without_owner)


def write_sbom(work: Path, dist: Path) -> None:
    """Have Syft list the packages and their dependencies, from what the builders left in `work`."""
    scanned = work / "sbom"
    for pattern in (
        "rust/clients/rust/Cargo.lock",
        "typescript/clients/typescript/package-lock.json",
        "go/**/go.mod",
        "jvm/clients/jvm/*/target/**/*.jar",
    ):
        for file in work.glob(pattern):
            copy = scanned / file.relative_to(work)
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(file, copy)
    # The compiled wheel is the same distribution as the server's pure one, with the same dependencies.
    if wheels := sorted(dist.glob("*-none-any.whl")):
        target = ("--python", sys.executable, "--target", scanned / "python")
        run(*UV, "pip", "install", *target, *wheels, cwd=work)
        # These files record the path of each wheel on this machine.
        for origin in scanned.glob("python/*.dist-info/direct_url.json"):
            origin.unlink()
    source = (f"dir:{scanned}", "--source-name", "ticketing", "--source-version", __version__)
    options = ("--select-catalogers=-file", "--output", f"cyclonedx-json={dist / SBOM}")
    run("syft", "scan", *source, *options, cwd=work, SYFT_CHECK_FOR_APP_UPDATE="false")


def write_checksums(dist: Path) -> None:
    """Write the file that `sha256sum --check` reads."""
    files = sorted(dist.iterdir())
    lines = (f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.name}\n" for file in files)
    (dist / CHECKSUMS).write_text("".join(lines), encoding="utf-8")


def main() -> None:
    argparse.ArgumentParser(description=__doc__).parse_args()
    if absent := [tool for tool in ("cargo", "helm", "mvn", "npm", "syft") if not shutil.which(tool)]:
        sys.exit(f"cannot build the packages without {', '.join(absent)}; see Release in CONTRIBUTING.md")
    # A failed build must leave neither old packages nor half of the new ones.
    shutil.rmtree(PROJECT / "dist", ignore_errors=True)
    with tempfile.TemporaryDirectory() as name:
        work, dist = Path(name), Path(name, "dist")
        dist.mkdir()
        try:
            with ThreadPoolExecutor(2) as threads:
                list(threads.map(lambda language: BUILDERS[language](work / language, dist), BUILDERS))
            write_sbom(work, dist)
        except BuildError as error:
            sys.exit(f"cannot build the packages: {error}")
        write_checksums(dist)
        shutil.copytree(dist, PROJECT / "dist")
    print(*sorted(f"dist/{file.name}" for file in (PROJECT / "dist").iterdir()), sep="\n")


if __name__ == "__main__":
    main()
