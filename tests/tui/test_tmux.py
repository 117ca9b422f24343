"""The dashboard in tmux under an interactive shell, and the manual's examples, against a real node."""

import re
import shlex
import subprocess
import sys
import unicodedata

import pytest

from tests.support.runbook import section
from tests.support.tmux import window
from ticketing.cli.main import main
from ticketing.operate.local.cluster import DevCluster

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


def test_search_suspend_and_resume(cluster):
    def send(*keys, until):
        terminal.press(*keys)
        return terminal.drawn(*until)

    command = shlex.join([sys.executable, "-m", "ticketing", "top", "--config", str(cluster.config)])
    with window() as terminal:
        send(command, "Enter", until=["╭─ Nodes", "SEEN", "clocks OK", "4 shown"])
        send("/seat", "Enter", until=["2 shown", "concert/2026/seat-0"])
        send("Escape", until=["4 shown"])
        send("/좌석", "Enter", until=["2 shown", "좌석-17  ", "좌석-17 (NFD)"])
        assert "Nodes" not in send("C-z", until=["Stopped"])
        assert terminal.is_restored()
        send("fg; echo exit=$?", "Enter", until=["╭─ Nodes", "2 shown"])
        send("Enter", until=["╭─ Queue"])
        send("q", until=["exit=0"])


@pytest.mark.parametrize(("page", "title"), [("dashboard", None), ("troubleshooting", None)])
def test_manual_examples(cluster, monkeypatch, page, title):
    monkeypatch.chdir(cluster.config.parent)
    blocks = re.findall(r"```sh\n(.*?)```", section(page, title), re.DOTALL)
    commands = [shlex.split(line, comments=True)[1:] for line in "".join(blocks).splitlines()]
    assert commands
    for words in commands:
        if words not in (["top"], ["dev", "--top"]):  # Other tests run these on a terminal.
            assert main(words) == 0, words
