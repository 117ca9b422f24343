"""An unprivileged user with an empty home directory and a terminal."""

import contextlib
import os
import pty
import pwd
import re
import select
import shutil
import signal
import subprocess
import sys
import termios
import time
from pathlib import Path

from tests.support.needs import missing
from tests.support.own_network import shared_network
from tests.support.source_tree import PROJECT, copy_sources

ALTERNATE_SCREEN = b"\x1b[?1049h"
TIMEOUT_S = 300
INSTALL_TIMEOUT_S = 900
"""An install compiles the node, beside other tests."""


def code_blocks(page):
    """The (language, text) of each fenced block on a page."""
    return re.findall(r"^```(\w+)\n(.*?)^```", (PROJECT / page).read_text(), re.MULTILINE | re.DOTALL)


def unprivileged():
    """Arguments for `subprocess` that drop root."""
    if os.geteuid() != 0:
        return {}
    nobody = pwd.getpwnam("nobody")
    return {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}


def public_python():
    """Return an interpreter of this version that the unprivileged user can run. Root's own may be in its home."""
    name = f"python{sys.version_info.major}.{sys.version_info.minor}"
    on_path = (shutil.which(name, path=folder) for folder in os.get_exec_path())
    for each in filter(None, (sys.executable, *on_path)):
        python = Path(each).resolve()
        with contextlib.suppress(OSError, subprocess.CalledProcessError):
            subprocess.run(
                [python, "-c", "import venv"], cwd="/", check=True, capture_output=True, **unprivileged()
            )
            return python
    return missing(f"no {name} on PATH can be run by the user nobody")


class NewUser:
    def __init__(self, home, python):
        self.home = home
        (home / "bin").mkdir()
        (home / "bin/python3").symlink_to(python)
        copy_sources(home / "checkout")
        if ids := unprivileged():
            for path in (home, *home.rglob("*")):
                os.lchown(path, ids["user"], ids["group"])
        self.environment = {
            **{
                name: value
                for name, value in os.environ.items()
                if re.match(r"(?i)PIP_|SSL_|\w+_PROXY", name)
            },
            "HOME": str(home),
            "PATH": f"{home}/.venvs/ticketing/bin:{home}/bin:/usr/bin:/bin",
            "TERM": "xterm-256color",
            "LANG": "C.UTF-8",
        }

    def install(self, script):
        """Run the install commands in the checkout, then delete it, so only the installed wheel can be used."""
        with shared_network():
            self.type(f"cd checkout\n{script}", within_s=INSTALL_TIMEOUT_S)
        shutil.rmtree(self.home / "checkout")

    def type(self, script, within_s=TIMEOUT_S):
        return type_on_terminal(script, within_s, cwd=self.home, env=self.environment, **unprivileged())


def type_on_terminal(script, within_s=TIMEOUT_S, **popen):
    """Run commands on a terminal and return the output. Quit the dashboard once it shows a follower."""
    terminal, child_side = pty.openpty()
    termios.tcsetwinsize(terminal, (40, 140))
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), child_side)
    shell = subprocess.Popen(
        ["bash", "-ec", script],
        start_new_session=True,
        **streams,
        **popen,
    )
    output, quit_sent, deadline = b"", False, time.monotonic() + within_s
    try:
        while time.monotonic() < deadline:
            exited = shell.poll() is not None
            if select.select([terminal], [], [], 0.1)[0]:
                output += os.read(terminal, 1 << 16)
            elif exited:
                break
            if not quit_sent and b"follower" in output.partition(ALTERNATE_SCREEN)[2]:
                quit_sent = os.write(terminal, b"q")
    finally:
        if shell.poll() is None:
            os.killpg(shell.pid, signal.SIGKILL)
        os.close(terminal)
        os.close(child_side)
    text = output.decode(errors="replace").replace("\r\n", "\n")
    assert shell.wait() == 0, text[-4000:]
    assert "Traceback" not in text, text[-4000:]
    return text


def _typed(kind, text):
    """Return what a reader types for a code block."""
    return text if kind == "sh" else f"python <<'EOF'\n{text}EOF\n"


def follow_the_readme(type_script):
    """Type the README's commands after the installation, and check what they print."""
    _install, start, _make, *blocks = code_blocks("README.md")
    output = type_script("".join(_typed(*block) for block in (start, *blocks)))
    assert "GPUs 0,1,2\n" in output
    assert ALTERNATE_SCREEN.decode() in output
    from_the_cli = re.search(r"^\d{10,}$", output, re.MULTILINE)[0]
    sold = re.search(r"sold with token (\d+)\n", output)[1]
    assert int(sold) > int(from_the_cli)
    assert output.count("backing up\n") == 1


def follow_getting_started(type_script):
    """Type that page's commands after the installation, and check what they print."""
    blocks = code_blocks("docs/getting-started.md")
    output = type_script("".join(text for kind, text in blocks if kind == "sh"))
    assert [text for kind, text in blocks if kind == "text" and text not in output] == []
    shown = "".join(text for kind, text in blocks if kind == "console")
    for line in (
        "The cluster is healthy. It can lose 1 of its 3 nodes.",
        "Becoming a voter: node-2",
        "The cluster is serving, but one more failure would stop it.",
        "ticketing node start --node node-2 --detach",
        "node-2 is replaced",
        "\nreleased\n",
    ):
        assert line in shown
        assert line in output
