"""The dashboard in tmux under an interactive shell, and the manual's examples, against a real node."""

import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import unicodedata

import pytest

from tests.support.needs import missing
from tests.support.runbook import section
from ticketing.cli.main import main
from ticketing.operate.local.cluster import DevCluster
from ticketing.operate.polling import attempts

pytestmark = pytest.mark.process
KEYS = ["concert/2026/seat-0", "seat-17", "좌석-17", unicodedata.normalize("NFD", "좌석-17")]


@pytest.fixture(scope="module")
def cluster():
    with DevCluster(1) as running:
        running.wait_for(running.view, "the node to serve", within_s=30)
        for key in KEYS:
            command = [sys.executable, "-m", "ticketing", "acquire", key, "--wait", "10", "--lease", "250"]
            subprocess.run([*command, "--config", running.config], check=True, capture_output=True)
        yield running


@pytest.fixture
def tmux():
    """Run tmux commands on a private server that has one 80x24 shell."""
    if shutil.which("tmux") is None:
        missing("tmux")
    with tempfile.TemporaryDirectory() as directory:  # tmp_path can be too long for a socket.

        def run(*words):
            command = ["tmux", "-u", "-f", "/dev/null", "-S", f"{directory}/socket", *words]
            return subprocess.run(command, check=True, capture_output=True, encoding="utf-8").stdout

        run(
            "new-session",
            "-d",
            "-x",
            "80",
            "-y",
            "24",
            "env LC_ALL=C.UTF-8 HISTFILE= PS1='shell>' bash --norc",
        )
        yield run
        run("kill-server")


def test_search_suspend_and_resume(cluster, tmux):
    def send(*keys, until):
        tmux("send-keys", *keys)
        for _ in attempts(30):
            if all(text in (screen := tmux("capture-pane", "-p")) for text in until):
                return screen
        pytest.fail(f"expected {until} on:\n{screen}")

    command = shlex.join([sys.executable, "-m", "ticketing", "top", "--config", str(cluster.config)])
    send(command, "Enter", until=["╭─ Nodes", "DATA AGE", "clocks OK", "4 shown"])
    send("/seat", "Enter", until=["2 shown", "concert/2026/seat-0"])
    send("Escape", until=["4 shown"])
    send("/좌석", "Enter", until=["2 shown", "좌석-17  ", "좌석-17 (NFD)"])
    assert "Nodes" not in send("C-z", until=["Stopped"])
    assert tmux("display", "-p", "#{alternate_on} #{cursor_flag} #{mouse_any_flag}").split() == [
        "0",
        "1",
        "0",
    ]
    send("fg; echo exit=$?", "Enter", until=["╭─ Nodes", "2 shown"])
    send("Enter", until=["╭─ Queue"])
    send("q", until=["exit=0"])


@pytest.mark.parametrize(("page", "title"), [("investigate-a-lock", "Dashboard"), ("troubleshooting", None)])
def test_manual_examples(cluster, monkeypatch, page, title):
    monkeypatch.chdir(cluster.config.parent)
    blocks = re.findall(r"```sh\n(.*?)```", section(page, title), re.DOTALL)
    commands = [shlex.split(line, comments=True)[1:] for line in "".join(blocks).splitlines()]
    assert commands
    for words in commands:
        if words not in (["top"], ["dev", "--top"]):  # Other tests run these on a terminal.
            assert main(words) == 0, words
