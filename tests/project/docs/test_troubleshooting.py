"""Troubleshooting quotes the words that `status` prints, so that an operator can search for them.

They are headings, because the site's search ranks by those.
"""

import re
from functools import cache
from unittest.mock import patch

import pytest

from tests.support.findings import CASES, LIMIT, NOW_MS, cluster, third_member, words
from tests.support.runbook import section
from tests.support.statuses import replies, voter
from ticketing.cli.commands.status_page import silence_page, status_page
from ticketing.operate.api_client.health import cluster_health


def limited_by(code, *nodes, without=("node-1",)):
    limit = LIMIT | {"causes": [{"code": code, "nodes": list(nodes)}], "without": list(without)}
    return cluster({"raft": {"redundancy": 0, "redundancy_limit": limit}})


def with_peer_secret(fingerprint):
    return {"process": {"loaded": {"peer_secrets": [fingerprint]}}}


STANDALONE = voter(1, leads=1, size=1)
CLUSTERS = [
    *(bodies for bodies, _ in CASES.values()),
    # The findings that have more than one wording:
    [voter(1, leads=1, down=(3,)), voter(2, leads=1, down=(3,)), None],
    [*cluster(third_member(heard_ms=8_000, linked=False))[:2], None],
    [None, *cluster()[1:]],
    cluster(role="learner"),
    cluster(third_member(heard_ms=8_000), role="candidate"),
    cluster(
        {"raft": {"redundancy": 0}}, {"membership": {"majority": {"waiting_for": []}}}, disk_fault="full"
    ),
    limited_by("link", "node-2", "node-3", without=()),
    limited_by("clock", "node-3"),
    limited_by("clock", "node-2", "node-3"),
    limited_by("time_source", "node-3"),
    limited_by("disk", "node-3"),
    cluster(with_peer_secret("a"), **with_peer_secret("b")),
    cluster(limits={"sessions": {"used": 10, "max": 10}}),
    cluster({"clock": {"peers": {1: {"verdict": "rate"}}}}),
    [STANDALONE | {"standalone": True, "clock": {"source": "chrony: no", "source_ok": False}}],
]


@cache
def reports():
    """For each cluster, its findings, and the lines that `status` prints on a terminal or in JSON."""
    found = []
    with patch("time.time_ns", lambda: NOW_MS * 10**6):
        for bodies in CLUSTERS:
            answers = replies(*bodies)
            health = cluster_health(answers)
            screen = [words(block) for block in status_page(health, answers, wide=False)]
            found.append((health.findings, screen))
    return found


def entries(title):
    """The quotations under a heading, by code. They are in each entry's own heading, and after its code."""
    found = {}
    for entry in section("troubleshooting", title).split("\n### ")[1:]:
        heading, _, body = entry.partition("\n")
        if last := re.search(r"\nCode: `(\w+)`\.(.*)", body, re.DOTALL):
            found[last[1]] = re.findall(r'"(.*?)"', heading + " ".join(last[2].split()))
    return found


def quotes(quotation, lines):
    pattern = ".*".join(map(re.escape, quotation.split("…")))
    return any(re.search(pattern, line, re.IGNORECASE) for line in lines)


WARNINGS = entries("`status` prints a warning")
NOTES = entries("`status` prints a note")
QUOTED = WARNINGS | NOTES


def test_each_finding_has_one_entry_in_the_section_of_its_level():
    assert sorted([*WARNINGS, *NOTES]) == sorted(CASES)
    for findings, _ in reports():
        assert [each.code for each in findings if (each.level == "notice") != (each.code in NOTES)] == []


@pytest.mark.parametrize("code", QUOTED)
def test_status_prints_what_an_entry_quotes(code):
    lines = [
        line
        for findings, screen in reports()
        for finding in findings
        if finding.code == code
        for line in (str(finding.message), *screen)
    ]
    assert [quotation for quotation in QUOTED[code] if not quotes(quotation, lines)] == []


def test_each_finding_on_a_terminal_is_quoted_in_its_entry():
    for findings, screen in reports():
        for finding in findings:
            assert any(quotes(quotation, screen) for quotation in QUOTED[finding.code]), finding


@pytest.mark.parametrize("title", ["Find the remedy", "Why the redundancy is low"])
def test_status_prints_what_a_table_quotes(title):
    lines = [line for _, screen in reports() for line in screen]
    lines += map(words, silence_page(replies(None, None, None), ""))
    quotations = re.findall(r'"(.*?)"', section("troubleshooting", title))
    assert quotations
    assert [quotation for quotation in quotations if not quotes(quotation, lines)] == []


@pytest.mark.parametrize("title", ["`status` prints a warning", "`status` prints a note"])
def test_each_entry_links_to_its_remedy(title):
    found = section("troubleshooting", title).split("\n### ")[1:]
    assert [entry for entry in found if "](" not in entry] == []
