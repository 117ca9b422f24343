"""A newcomer types into a terminal of 80x24, and does only what the end of each screen says."""

import contextlib
import itertools
import os
import shlex
import shutil
import signal
import sys

import pytest

from tests.support.cli_process import alive, command
from tests.support.cluster import free_client_port
from tests.support.terminal import process_on_terminal
from tests.support.tmux import window
from tests.support.waiting import until_sync

pytestmark = [pytest.mark.process, pytest.mark.usefixtures("isolated")]

ACQUIRE = "ticketing acquire key --wait 5 --lease 30"
START_ALL = "ticketing node start --all --detach"
QUESTION = "Start them here too? Enter means yes. [Y/n]"
_numbers = itertools.count()


@contextlib.contextmanager
def shell(cluster):
    with window() as opened:
        alias = shlex.quote(shlex.join(command()))
        run(opened, f"cd {shlex.quote(str(cluster.path.parent))}; alias ticketing={alias}")
        yield opened


def run(terminal, line, code=0):
    """Type a command, and return its screen once it has exited with `code`."""
    mark = f"exit {next(_numbers)}:"
    terminal.press(f"clear; {line}; echo {mark.replace(' ', '  ')}$?", "Enter")
    screen, _, rest = terminal.drawn(mark).partition(mark)
    assert rest.split()[0] == str(code), screen
    return screen


def last_line(screen):
    return screen.rstrip().removesuffix("shell>").rstrip().splitlines()[-1].strip()


@pytest.mark.parametrize("wrapper", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_four_commands_and_one_enter_show_a_lock_in_top(cluster, wrapper):
    # Like `uv run`, this shell stays in the foreground as the command's parent, so the command only appends.
    start = shlex.join(["sh", "-c", 'trap : INT; "$@"; exit', "sh", *command()]) if wrapper else "ticketing"
    shutil.rmtree(cluster.path)
    with shell(cluster) as first, shell(cluster) as second:
        assert (
            last_line(run(first, f"ticketing init --nodes 3 --client-port {free_client_port(3)}"))
            == START_ALL
        )
        first.press(f"clear; {start} node start", "Enter")
        until_sync(lambda: last_line(first.drawn("Cluster state:", QUESTION)) == QUESTION, "it asks")
        first.press(ACQUIRE, "Enter")
        until_sync(lambda: last_line(first.drawn("was not run")) == QUESTION, "the question is asked again")
        first.press("Enter")
        until_sync(lambda: last_line(first.drawn("another terminal", "take a lock")) == ACQUIRE, "it serves")

        run(second, ACQUIRE)
        second.press("clear; ticketing top", "Enter")
        second.drawn("1 held", "│key ")

        first.press("C-c")
        outdated = None if wrapper else "take a lock"
        screen = first.drawn("Stopped node-1, node-2 and node-3.", "shell>", without=outdated)
        assert "SIGINT" not in screen
        assert cluster.pids() == [None] * 3


def test_with_one_node_each_command_names_the_start_of_the_rest(cluster):
    with shell(cluster) as terminal:
        assert last_line(run(terminal, "ticketing node start --detach --wait 0", 7)) == START_ALL
        terminal.press("clear; ticketing top", "Enter")
        terminal.drawn("WAITING FOR NODES", START_ALL)
        terminal.press("q")
        terminal.drawn("shell>")
        terminal.press("clear; ticketing acquire key --wait 60", "Enter")
        assert last_line(terminal.drawn("Waiting: the cluster is not serving.", START_ALL)) == START_ALL


def test_a_standalone_node_names_the_next_command(cluster):
    shutil.rmtree(cluster.path)
    with shell(cluster) as terminal:
        run(terminal, f"ticketing init --nodes 1 --client-port {free_client_port(1)}")
        terminal.press("clear; ticketing node start", "Enter")
        terminal.drawn("another terminal", ACQUIRE)
        terminal.press("C-c")
        terminal.drawn("shell>")


def test_each_last_line_advances_a_replacement(cluster):
    finish = "ticketing node replace --node node-2 --start"
    cluster.ok(*START_ALL.split()[1:])
    with shell(cluster) as terminal:
        stop = last_line(run(terminal, "ticketing node replace 2 --yes --no-wait"))
        status = run(terminal, "ticketing status")
        assert (last_line(status), "healthy" in status) == (stop, False)
        assert last_line(run(terminal, stop)) == finish
        assert last_line(run(terminal, "ticketing status")) == finish
        for words in ("status", "doctor", "token rotate"):
            piped = cluster.run(*words.split())[2]
            assert ("node replace --node node-2" in piped, "node start" in piped) == (True, False), piped

        terminal.press("clear; ticketing node replace 2", "Enter")
        until_sync(lambda: last_line(terminal.drawn("Joining as a learner", without="--undo")) == finish)
        terminal.press("C-c")
        assert last_line(terminal.drawn("--undo", "shell>")) == finish
        assert "node-2 is replaced" in run(terminal, finish)


@pytest.mark.skipif(sys.platform != "linux", reason="only /proc names the processes")
def test_the_nodes_of_a_moved_or_deleted_cluster_can_be_ended(cluster):
    def shown(*words):
        return [line.strip() for line in process_on_terminal(*words, folder=cluster.path.parent).lines]

    cluster.ok(*START_ALL.split()[1:])
    pids, port = cluster.pids(), cluster.plan.places[0].client.rpartition(":")[2]
    try:
        stop = "ticketing node stop --all --config ticketing-cluster"
        assert stop in shown("init")
        assert stop in shown("init", "--nodes", "1", "--client-port", port, "--dir", "second")
        kill = "kill -KILL " + " ".join(map(str, sorted(pids)))
        moved = cluster.path.rename(cluster.path.with_name("moved"))
        assert kill in shown("init", "--nodes", "1", "--client-port", port)
        shutil.rmtree(moved)
        assert kill in shown("init", "--nodes", "1", "--client-port", port, "--dir", "third")
        assert shown("node", "stop", "--all", "--config", "moved")[-1] == kill
    finally:
        for pid in filter(alive, pids):
            os.kill(pid, signal.SIGKILL)
