"""A sample of the search, and the schedules that have found a fault. Run this package for all of it."""

import pytest

from tests.operate.membership import site
from tests.operate.membership.scenario import PROCEDURES
from tests.operate.membership.search import play, scratch, search
from tests.support.sampling import sample
from ticketing.operate.membership import wanted

pytestmark = pytest.mark.slow

PUSHED = "push to d"
SCHEDULES = {
    "the first host of a recovery never comes up": ("form", [(PUSHED, "new-host-dies")]),
    "undo after the swap and a power cut": (
        "move",
        [("b stores its list", "power-cut"), ("d records a domain", "undo")],
    ),
    "an undone host boots after a power cut": ("undo-replace", [("push to c", "power-cut")]),
    "undo at the same address, then a power cut": (
        "in-place",
        [("push to b", "undo"), ("push to a", "power-cut")],
    ),
    "only a removed node stores the list": ("shrink", [("g learns a list", "power-cut-after-g")]),
    "only a new node stores the list": ("grow", [("d learns a list", "power-cut-after-d")]),
    "the directory is lost after the commit": ("grow", [("a stores its list", "lost-directory")]),
    "admin.toml has the old address of the leader": (
        "move",
        [("a learns a list", "power-cut-after-b"), ("POST /v1/form", "old-directory")],
    ),
    "a rebuild is interrupted": (
        "replace",
        [(PUSHED, "lost-directory"), ("write ticketing-cluster/client.toml", "other-host")],
    ),
    "a recovery is repeated from a backup": ("form", [(2, "other-host"), (29, "old-directory")]),
    "only the leader knows the replacement": ("in-place", [("push to b", "old-directory")]),
    "the new node dies before it hears of its promotion": ("replace", [(11, "new-host-dies")]),
    "a new node of a resize dies while it catches up": ("grow", [(13, "new-host-dies")]),
    "only the leader knows the resize": ("grow", [(10, "lost-directory")]),
    "an earlier installation runs on the host of a recovery": (
        "form-by-hand",
        [("copy to d", "lost-directory")],
    ),
    "the new host dies while the domain waits for leases": (
        "form-by-hand",
        [(21, "ctrl-c"), (21, "new-host-dies")],
    ),
    "a rebuild is interrupted between the operator's files": (
        "in-place",
        [(0, "lost-directory"), ("write ticketing-cluster/admin.toml", "undo")],
    ),
    "a rebuild is interrupted while it creates a node's files": (
        "in-place",
        [(0, "lost-directory"), ("move node-2", "undo")],
    ),
    "a backup hides the first host of a recovery": (
        "form-by-hand",
        [("copy to d", "new-host-dies"), ("copy to d", "old-directory"), ("copy to d", "other-host")],
    ),
    "the new node starts before a recovery makes its list": ("by-hand", [("copy to d", "power-cut")]),
    "the directory is lost after a running node's files were overwritten": (
        "form-by-hand",
        [(13, "lost-directory"), (36, "lost-directory")],
    ),
    "a power cut and a backup erase every record of a resize": (
        "undo-grow",
        [(18, "power-cut"), (24, "old-directory")],
    ),
    "an outdated directory is restored": ("replace", [("push to c", "old-directory")]),
    "the other nodes have resumed before a recovery": ("form-stopped", [("the start", "reboot-a+c")]),
    "all nodes stop during a resize": ("grow", [("d records a domain", "stop-a+b+c+d")]),
    "all hosts reboot during a move": ("move", [("d records a domain", "reboot-a+b+c+d")]),
}


def violation_of(title):
    with scratch() as directory:
        scenario, violation = play(*SCHEDULES[title], directory)
    assert violation or not scenario.schedule, f"never reached: {scenario.schedule}"
    return violation and "\n".join((*scenario.operator.transcript, violation))


@pytest.mark.parametrize("title", SCHEDULES)
def test_hints_lead_out(title):
    assert violation_of(title) is None


@pytest.mark.parametrize("name", sample(PROCEDURES, ["replace"]))
def test_sample_of_the_search(name):
    result = search(name, limits=(6, 8))
    assert result.violations == []
    assert result.runs == [1, 6, 8]


def test_search_finds_a_generation_that_is_used_twice(monkeypatch):
    monkeypatch.setattr(site, "CLOCK_STEP", 0)
    assert "has not retired the node on d" in violation_of("a backup hides the first host of a recovery")


def test_search_finds_an_ignored_second_host(monkeypatch):
    monkeypatch.setattr(wanted, "continues", lambda goal, change: True)
    assert "no healthy cluster" in violation_of("the first host of a recovery never comes up")
