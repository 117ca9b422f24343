"""Scripts that change tokens on hosts which each run their node from a clone of the cluster directory.

Such a script delivers the files itself, so it passes `--files-only`. `TESTS_RELEASE=COMMIT` runs the scripts with that
commit's command and nodes instead of this checkout's.
"""

import shutil

import pytest

from tests.project.compatibility.builds import source
from tests.support.cluster import NodeProcess, run_ticketing
from tests.support.waiting import until_sync

pytestmark = [pytest.mark.slow, pytest.mark.process]

NAMES = ("shop", "billing")


def ticketing(folder, *words):
    return run_ticketing(*words, folder=folder, within_s=60, program=source("ticketing"))


def change(clone, *words):
    done = ticketing(clone, "token", *words, "--dir", clone, "--files-only")
    assert done.status == 0, done


def works(directory, name):
    return (
        ticketing(directory, "acquire", name, "--wait", "5", "--lease", "0.1", "-c", f"tokens/{name}").status
        == 0
    )


@pytest.fixture
async def hosts(make_cluster, tmp_path):
    """The original directory, which keeps the first secrets, and each host's clone."""
    cluster = make_cluster(3, program=source("ticketing"))
    for name in NAMES:
        change(cluster.folder, "add", "--name", name)
    clones = [shutil.copytree(cluster.folder, tmp_path / f"host-of-{node.place}") for node in cluster.nodes]
    cluster.nodes = [
        NodeProcess(clone / node.place) for clone, node in zip(clones, cluster.nodes, strict=True)
    ]
    for node in cluster.nodes:
        node.program = source("ticketing")
    cluster.start()
    await cluster.wait_healthy(60)
    assert all(works(cluster.folder, name) for name in NAMES)
    return cluster.folder, clones


async def test_a_script_gives_tokens_new_secrets_on_one_host_after_another(hosts, tmp_path):
    """`token add` refuses another secret for a name, so the script removes the token first."""
    original, clones = hosts
    secret = tmp_path / "secret"
    secret.touch(0o600)
    for clone in clones:
        for name in NAMES:
            secret.write_text(f"the-new-secret-of-{name}")
            change(clone, "remove", name, "--yes")
            change(clone, "add", "--name", name, "--from", secret)
    until_sync(lambda: all(works(clones[-1], name) for name in NAMES), "the nodes load their files", 60)
    assert [works(original, name) for name in NAMES] == [False, False]


async def test_a_script_adds_a_token_on_each_host_and_a_later_one_removes_others(hosts, tmp_path):
    """The first script leaves the same tokens in each clone, under revisions that the other clones do not know."""
    original, clones = hosts
    secret = tmp_path / "secret"
    secret.touch(0o600)
    secret.write_text("the-secret-of-the-reports")
    for clone in clones:
        change(clone, "add", "--name", "reports", "--from", secret)
    for clone in clones:
        for name in NAMES:
            change(clone, "remove", name, "--yes")
    until_sync(lambda: not any(works(original, name) for name in NAMES), "the nodes load their files", 60)
    until_sync(lambda: works(clones[0], "reports"), "the new token works", 60)


async def test_a_script_without_files_only_stops_at_its_first_command_and_names_the_option(hosts):
    done = ticketing(hosts[1][0], "token", "update", "--name", NAMES[0], "--max-held", "1")
    assert (done.status, "--files-only" in done.error) == (9, True), done
