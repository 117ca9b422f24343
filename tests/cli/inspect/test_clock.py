import json
from typing import Any

from tests.support.cli_in_process import RunCli
from tests.support.fake_admin import FakeAdmin, node_status

EXPECTED = """\
clocks OK (gate open)  limit 250 ms  leader node-1
NODE    PEER    DIFFERENCE     MEASURED   ROUND TRIP  DRIFT            VERDICT  STEPS
node-1  node-2  +1.5 ms ± 0.2  0.5 s ago  0.40 ms     +3.0 ppm ± 40.0  inside   0
node-1  node-3  +1.5 ms ± 0.2  0.5 s ago  0.40 ms     +3.0 ppm ± 40.0  inside   0
node-2  node-1  +1.5 ms ± 0.2  0.5 s ago  0.40 ms     +3.0 ppm ± 40.0  inside   0
node-2  node-3  +1.5 ms ± 0.2  0.5 s ago  0.40 ms     +3.0 ppm ± 40.0  inside   0
node-3  node-1  +1.5 ms ± 0.2  0.5 s ago  0.40 ms     +3.0 ppm ± 40.0  inside   0
node-3  node-2  +1.5 ms ± 0.2  0.5 s ago  0.40 ms     +3.0 ppm ± 40.0  inside   0
node-1 time source: not checked
node-2 time source: not checked
node-3 time source: not checked
"""


def skewed_leader() -> dict[str, Any]:
    leader = node_status(1)
    leader["clock"]["gate"] = "closed"
    leader["clock"]["steps"] = 2
    leader["clock"]["last_step_ms"] = -700.0
    leader["clock"]["peers"][1] |= {"verdict": "outside", "difference_ms": 812.0}
    return leader


def test_every_measurement_is_shown(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    code, out, err = run_cli("clock")
    assert (code, err) == (0, "")
    assert [line.split() for line in out.splitlines()] == [line.split() for line in EXPECTED.splitlines()]
    code, out, _ = run_cli("clock", "-o", "json")
    result = json.loads(out)
    assert (code, result["gate"], result["delta_ms"], result["faults"]) == (0, "open", 500, [])
    assert result["nodes"][0]["peers"][0]["difference_ms"] == 1.5


def test_closed_gate_names_the_wrong_clock(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    fake_admin.statuses(skewed_leader(), node_status(2), node_status(3))
    code, out, err = run_cli("clock")
    assert code == 0
    assert "-700.0 ms" in out
    assert any("node-3" in line and "+812.0 ms" in line for line in err.splitlines())
    assert run_cli("clock", "--check")[0] == 9
    assert run_cli("clock", "--check", "-o", "json")[0] == 9


def test_unreachable_node_gets_a_row(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    fake_admin.statuses(node_status(1), node_status(2), None)
    code, out, err = run_cli("clock")
    assert code == 0
    assert any(line.startswith("node-3") and "unreachable" in line for line in out.splitlines())
    assert "node-3 does not answer" in err


def test_exit_code_is_7_without_a_leader(fake_admin: FakeAdmin, run_cli: RunCli) -> None:
    fake_admin.statuses(node_status(1, leads=0), node_status(2, leads=0), node_status(3, leads=0))
    assert run_cli("clock")[0] == 7
    fake_admin.statuses(None, None, None)
    assert run_cli("clock")[0] == 7


def test_time_source_is_shown_in_full_even_without_peers(fake_admin, run_cli):
    source = "chrony: stratum 2, within 0.3 ms, authenticated (NTS)"
    fake_admin.statuses(node_status(1, clock={"gate": "open", "source": source, "peers": []}))
    assert f"node-1 time source: {source}" in run_cli("clock")[1].splitlines()
