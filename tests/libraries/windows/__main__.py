"""Install the wheels into a Windows CPython, and run `checks.py` under Wine against nodes on Linux.

Wine runs the real interpreter, but it is not Windows. This finds Unix-only imports and calls, and says nothing about
socket timing, file permissions, sleep or console signals.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.support.new_user import PROJECT
from tests.support.packages import dist, run
from tests.support.runbook import examples
from ticketing.operate.local.cluster import free_ports

PYTHON = "3.15"
CACHE = PROJECT / "build/windows"
WINE_PATH = os.pathsep.join(["/usr/lib/wine", os.environ["PATH"]])


def download_python():
    if (CACHE / "complete").exists():
        return
    shutil.rmtree(CACHE, ignore_errors=True)
    options = ("--yes", "--platform", "win-64", "--channel", "conda-forge", "--override-channels")
    run("micromamba", "create", *options, "--prefix", CACHE, f"python={PYTHON}")
    # Wine ignores case, so `lib` would hide `Lib`.
    shutil.rmtree(CACHE / "lib", ignore_errors=True)
    # Wine 8 lacks a function that this module calls.
    (CACHE / "DLLs/_wmi.pyd").unlink()
    (CACHE / "complete").touch()


def install(target, *requirements):
    platform = ("--python-platform", "windows", "--python-version", PYTHON)
    run(sys.executable, "-m", "uv", "pip", "install", *platform, "--target", target, *requirements)


def ticketing(*words, cwd):
    run(sys.executable, "-m", "ticketing", *words, cwd=cwd)


def check(work, wine, distribution):
    """Run the checks with only this distribution installed, and return pytest's exit code."""
    (wheel,) = dist("python").glob(f"ticketing_{distribution}-*.whl")
    install(work / distribution, "pytest")
    install(work / distribution, "--no-deps", wheel)
    variables = {"PYTHONPATH": distribution, "TICKETING_TEST_CONFIG": "cluster\\client.toml"}
    command = [wine, CACHE / "python.exe", "-m", "pytest", "-q", "test_checks.py", "test_guide.py"]
    # The interpreter cannot use a Unix file as a standard stream, so all three are pipes.
    streams = {"input": b"", "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    done = subprocess.run(command, cwd=work, env=os.environ | variables, timeout=300, **streams)
    print(f"ticketing-{distribution}:\n{done.stdout.decode(errors='replace')}")
    return done.returncode


def main():
    wine, server = (shutil.which(name, path=WINE_PATH) for name in ("wine64", "wineserver"))
    if not (wine and server and shutil.which("micromamba")):
        sys.exit(
            "cannot run the Windows tests: install micromamba and Wine (Debian: apt-get install wine wine64)"
        )
    download_python()
    with tempfile.TemporaryDirectory() as name:
        work = Path(name)
        for variable in [each for each in os.environ if each.startswith("TICKETING_")]:
            del os.environ[variable]
        os.environ.update(
            WINEPREFIX=str(work / "wine"), WINEDEBUG="-all", WINEDLLOVERRIDES="mscoree=;mshtml="
        )
        shutil.copy(Path(__file__).with_name("checks.py"), work / "test_checks.py")
        tests = examples("clients/python/README.md", "Test your code")
        (work / "test_guide.py").write_text("\n".join(tests))
        port = str(next(free_ports(1)))
        ticketing("init", "--nodes", "1", "--tls", "--client-port", port, "--dir", "cluster", cwd=work)
        try:
            ticketing("node", "start", "--all", "--detach", "--config", "cluster", cwd=work)
            quiet = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
            # Wine's services start here and stay. Started by a test, they would keep its output pipe open.
            (work / "wine").mkdir()
            for command in (
                [server, "--persistent"],
                [wine, "wineboot", "--init"],
                [wine, "winecfg", "-v", "win10"],
            ):
                subprocess.run(command, check=True, timeout=300, **quiet)
            return max(check(work, wine, distribution) for distribution in ("client", "server"))
        finally:
            # Both end only the processes of this Wine prefix.
            subprocess.run([server, "--kill"], check=False, timeout=60)
            subprocess.run([server, "--wait"], check=False, timeout=60)
            ticketing("node", "stop", "--all", "--yes", "--config", "cluster", cwd=work)


if __name__ == "__main__":
    sys.exit(main())
