"""The checks wait briefly for the first measurement of a node's clock."""

import itertools

import pytest

from tests.support.fake_admin import node_status
from ticketing.operate.diagnostics import first_sample
from ticketing.operate.diagnostics.port_probe import Probe

pytestmark = pytest.mark.parametrize("words", [("doctor",), ("clock", "--check")])


@pytest.fixture(autouse=True)
def _client_ports_accept(monkeypatch):
    monkeypatch.setattr("ticketing.operate.diagnostics.checks.probe", lambda *_: Probe("accepted"))


def measure_after(fake_admin, requests, **fields):
    """Let the leader's first statuses lack a valid sample of node-3."""
    early = node_status(1)
    early["clock"]["peers"][-1] = {"place": "node-3", "verdict": "unknown", **fields}
    bodies = itertools.chain(itertools.repeat(early, requests), itertools.repeat(node_status(1)))
    fake_admin.on("GET", "/v1/status", lambda _: (200, next(bodies)), "node-1")


def test_a_node_that_has_just_started_is_no_fault(fake_admin, run_cli, words):
    measure_after(fake_admin, 2)
    assert run_cli(*words)[0] == 0


def test_a_clock_that_is_never_measured_is_a_fault(fake_admin, run_cli, monkeypatch, words):
    monkeypatch.setattr(first_sample, "FIRST_SAMPLE_S", 0.1)
    measure_after(fake_admin, 1000)
    code, out, err = run_cli(*words)
    assert code == 9
    assert "node-3 has no recent measurement" in out + err


def test_an_expired_sample_is_a_fault_at_once(fake_admin, run_cli, words):
    measure_after(fake_admin, 1, age_s=4.0)
    assert run_cli(*words)[0] == 9
