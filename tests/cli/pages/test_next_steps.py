"""A terminal's advice ends with one step, and that step never works against an unfinished change."""

from dataclasses import replace

import pytest

from tests.support.statuses import outsider, replies, voter
from ticketing.cli.commands.status_page import next_steps
from ticketing.common.advice import HINT, NextStep, cmd, screen_of
from ticketing.operate.api_client.client import diagnose_replies, site_of, statuses_of
from ticketing.operate.api_client.health import cluster_health
from ticketing.operate.console.page.layout import Layout
from ticketing.operate.console.stages import describe_stage
from ticketing.operate.console.text import UNICODE, plain
from ticketing.protocol.reports.diagnosis import FORM_PRECONDITION, diagnose
from ticketing.protocol.reports.models import Change
from ticketing.protocol.reports.platforms import Site, UnfinishedChange
from ticketing.protocol.reports.remedies import RestoreNode

NAMES = ("node-1", "node-2", "node-3")
HOSTS = {name: f"{name}.example:7225" for name in NAMES}
SITES = {
    "ticketing node start --all --detach": Site.of(dict.fromkeys(NAMES, "127.0.0.1:7225")),
    "systemctl ": Site.of(HOSTS),
    "ssh root@host systemctl ": Site.of(HOSTS, dict.fromkeys(NAMES, "ssh root@host")),
    "kubectl --namespace locks get pods": Site.of(
        {name: f"{name}.ticketing.locks.svc:7225" for name in NAMES}
    ),
}
OUTAGES = {
    "silent": [],
    "first start": [outsider(1, down=[2, 3], permit=True)],
    "unreachable": [voter(1, down=[2, 3])],
    "lost": [outsider(1, down=[3]), outsider(2, down=[3])],
}


def during(change, *bodies):
    return [replace(reply, address="127.0.0.1:7225", unfinished=(change,)) for reply in replies(*bodies)]


def test_a_step_survives_words_in_front_of_it_but_not_behind_it():
    step = NextStep("run " + cmd.STATUS + " or wait", "run:", cmd.STATUS)
    assert str(HINT + ("now " + step)) == "hint: now run `ticketing status` or wait"
    assert screen_of(HINT + ("now " + step)) == (HINT + "now run:", cmd.STATUS)
    assert screen_of(step + ".") == (step + ".",)


@pytest.mark.parametrize("start", SITES)
@pytest.mark.parametrize("outage", OUTAGES)
def test_an_outage_ends_with_the_start_and_has_no_command_in_a_sentence(outage, start):
    diagnosis = diagnose(statuses_of(replies(*OUTAGES[outage])), NAMES, site=SITES[start])
    words, *commands = screen_of(diagnosis.advice)
    assert "`" not in str(words)
    assert {command.line()[: len(start)] for command in commands} == {start}
    assert "--detach" not in str(diagnosis.as_json())


@pytest.mark.parametrize(
    ("change", "step"),
    [
        (UnfinishedChange("node-3"), "ticketing node replace --node node-3"),
        (UnfinishedChange("node-3", starts_here=True), "ticketing node replace --node node-3 --start"),
        (UnfinishedChange(removes=("node-3",)), "ticketing resize"),
    ],
)
def test_a_node_that_a_change_retires_is_not_started(change, step):
    found = during(change, voter(1, leads=1, down=[3]), voter(2, leads=1, down=[3]), None)
    lines = map(plain, Layout(80, UNICODE).lines(next_steps(cluster_health(found), found)))
    assert [line.strip() for line in lines if "ticketing" in line] == [step]
    assert RestoreNode(site_of(found), "node-3").command.line() == step


def test_during_a_change_a_lost_majority_needs_form_because_the_start_would_refuse():
    found = during(UnfinishedChange("node-3"), outsider(1), outsider(2), outsider(3))
    words, command = screen_of(diagnose_replies(found).advice)
    assert (FORM_PRECONDITION in str(words), command) == (True, cmd.FORM)


def test_a_replacement_that_forms_is_the_way_out_of_its_outage():
    found = during(UnfinishedChange("node-3", forms=True), *OUTAGES["lost"], None)
    assert screen_of(diagnose_replies(found).advice)[1:] == (cmd.NODE_REPLACE(node="node-3"),)


@pytest.mark.parametrize(
    ("state", "words"),
    [
        ("announced", "has yet to join as a learner (step 1 of 3)"),
        ("joining", "is joining as a learner (step 1 of 3)"),
        ("catching_up", "is catching up (step 2 of 3)"),
        ("swapping", "is becoming a voter (step 3 of 3)"),
    ],
)
def test_each_state_has_its_stage(state, words):
    assert describe_stage(Change("node-2", state)) == f"the new node-2 {words}"


@pytest.mark.usefixtures("isolated")
@pytest.mark.parametrize(
    "words", ["status", "acquire key", "node start", "config check", "token list", "deploy systemd"]
)
def test_a_subdirectory_names_the_cluster_above(words, run_cli, tmp_path, monkeypatch):
    (tmp_path / "ticketing-cluster").mkdir()
    (tmp_path / "ticketing-cluster/client.toml").touch()
    (tmp_path / "src").mkdir()
    monkeypatch.chdir(tmp_path / "src")
    code, _, error = run_cli(*words.split())
    assert (code, "ticketing init" in error) == (2, False)
    assert "`--config ../ticketing-cluster`" in error
