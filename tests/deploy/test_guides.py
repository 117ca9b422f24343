"""Runs the `ticketing` commands of the deployment guides, and compares the output that the guides show."""

import re
import shlex

import pytest

from tests.deploy.generate import init
from tests.deploy.lego import lego_unit
from tests.support.runbook import section
from tests.support.terminal import process_on_terminal


@pytest.mark.process
@pytest.mark.parametrize(
    ("name", "title"),
    [
        ("set-up", None),
        ("compose", None),
        ("kubernetes/manifests", None),
        ("monitoring", "Set up Prometheus and Grafana"),
    ],
)
def test_guide_commands_write_the_files_that_the_guide_uses(tmp_path, name, title):
    page = section(name, title).replace("\\\n", "")
    steps = re.findall(
        r"^(?:ops)?\$ ticketing ((?:init|deploy) .*)\n((?:(?!ops\$|\$|```).*\n)*)", page, re.MULTILINE
    )
    if not steps[0][0].startswith("init"):
        init(tmp_path, ("a.example", "b.example", "c.example"))
    for command, expected in steps:
        words = shlex.split(command)
        if "kubernetes" in words and "--force" in words:
            words.append("--files-only")  # No pod can confirm the directory here. The lab has pods.
        shown = process_on_terminal(*words, folder=tmp_path, columns=200)
        assert shown.code == 0, shown.lines
        assert " ".join(expected.split()) in " ".join(" ".join(shown.lines).split())
    for path in re.findall(r"ticketing-cluster/[\w@./-]*\w", page):
        assert (tmp_path / path).exists()


def test_lego_5_gets_the_options_of_lego_4_and_renews_at_every_run():
    """The lab runs lego 4, whose `run` always gets a new certificate. lego 5 takes options only after `run`."""
    old, new = (
        lego_unit(f"lego version {version} linux/amd64")
        .replace("\\\n", "")
        .partition("ExecStart=")[2]
        .split()
        for version in ("4.9.1", "5.3.1")
    )
    program, *options, command = old
    assert new == [program, command, *options, "--renew-force", "--no-random-sleep"]
