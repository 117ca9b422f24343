"""The leader measures only differences, so a finding must work out whose clock is wrong."""

import pytest

from tests.support.fake_admin import node_status
from tests.support.statuses import replies
from ticketing.operate.api_client.clocks import clock_findings


@pytest.mark.parametrize(
    ("verdicts", "suspect"),
    [
        pytest.param(["inside", "outside"], "node-3", id="one peer differs"),
        pytest.param(["rate", "outside"], "node-1", id="the leader differs from all"),
        pytest.param(["outside"], "node-2", id="a single peer cannot outvote the leader"),
    ],
)
def test_the_remedy_names_the_outlier(verdicts, suspect):
    body = node_status(1)
    body["clock"]["peers"] = [{"place": f"node-{n}", "verdict": each} for n, each in enumerate(verdicts, 2)]
    findings = list(clock_findings(replies(body)[0].status, []))
    assert {each.nodes for each in findings} == {(suspect,)}
    assert all(f"synchronization on {suspect}" in str(each.remedy) for each in findings)


@pytest.mark.parametrize(("passes", "lost"), [(True, True), (False, True), (False, False), (True, False)])
def test_a_standalone_node_keeps_its_notice_beyond_the_limit(passes, lost):
    body = node_status(1, size=1, standalone=True)
    body["clock"] |= {"source": "chrony", "source_ok": passes, "source_lost": lost}
    status = replies(body)[0].status
    assert [each.code for each in clock_findings(status, [status])] == ["time_source_lost"] * (
        lost or not passes
    )
