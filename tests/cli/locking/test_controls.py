"""What `acquire` and `run` do with a pool, and what they say about a pause."""

import json

import pytest

from tests.support.cli_process import TIMEOUT_S, Ticketing
from ticketing.testing import TemporaryNode

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def node():
    with TemporaryNode() as running:
        yield running


@pytest.fixture
def ticketing(node):
    return Ticketing(node.config)


def test_a_pool_gives_its_slots_and_explains_each_refusal(node, ticketing):
    code, _, err = ticketing.run("acquire", "gpu", "--pool")
    assert (code, "there is no pool gpu" in err) == (4, True), err
    ticketing.ok(*err.split("`")[1].replace("N", "4").split()[1:])
    node.disable_slot("gpu", 0, reason="fan broken")
    assert ticketing.ok("run", "gpu", "--pool", "--weight=2", "--", "printenv", "TICKETING_SLOTS") == "1,2"
    code, _, err = ticketing.run("acquire", "gpu", "--pool", "--weight=4")
    assert (code, "fan broken" in err, "ticketing pool list" in err) == (4, True, True), err
    assert json.loads(ticketing.ok("acquire", "gpu", "--pool", "--weight=3", "--json"))["slots"] == [1, 2, 3]
    for semaphore in (
        "--pool",
        "--limit=8",
    ):  # The disabled slot is no sign that the cluster has stopped granting.
        code, _, err = ticketing.run("acquire", "gpu", semaphore, "--wait=0.5")
        assert (code, "the pool's limit is 4, with 3 in use, and the other slots" in err) == (3, True), err


@pytest.mark.parametrize(("options", "status"), [("--wait=0.5", 3), ("--wait=0", 4), ("--once=30", 4)])
def test_a_pause_is_an_error_that_even_quiet_prints(node, ticketing, options, status):
    node.pause("report", reason="month end")
    code, out, err = ticketing.run("run", "report", "--quiet", options, "--", "echo", "ran")
    assert (code, out) == (status, "")
    assert "the key is paused by " in err
    assert ": month end" in err


def test_a_waiting_line_names_the_pause(node):
    node.pause("deploy", reason="incident 4711")
    ticketing = Ticketing(node.config)
    ticketing.environment["CI"] = "true"
    with ticketing.start("run", "build", "deploy", "--wait=60", "--", "echo", "ran") as job:
        try:
            line = job.stderr.readline()
        finally:
            node.resume("deploy")
        assert job.communicate(timeout=TIMEOUT_S)[0] == "ran\n"
    assert line.startswith("Waiting: deploy is paused by ")
    assert ": incident 4711" in line
