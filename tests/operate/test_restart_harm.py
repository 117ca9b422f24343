"""A rolling restart stops at a fault that it has caused, and at no other."""

import pytest

from tests.support.fake_admin import node_status
from tests.support.statuses import replies, voter
from ticketing.operate.api_client.health import cluster_health
from ticketing.operate.console.errors import CommandFailed
from ticketing.operate.restart import harm

FAULTS = {
    "time_source_failing": {
        "clock": node_status(3)["clock"] | {"gate": "closed", "source": "chrony: no", "source_ok": False}
    },
    "disk_failed": {"disk_fault": "no space"},
    "certificate_invalid": {"process": {"certificate_fault": "wrong host"}},
}


@pytest.mark.parametrize("code", harm.HARMS)
def test_only_a_new_fault_stops_the_restart(monkeypatch, code):
    first, second, third = (voter(n, leads=1) for n in (1, 2, 3))
    healthy = replies(first, second, third)
    faulty = replies(first, second, third | FAULTS[code])
    monkeypatch.setattr(harm, "fetch_statuses", lambda *_, **__: faulty)
    monkeypatch.setattr(harm, "SETTLE_S", 0)

    harm.require_unharmed(None, "node-3", faulty[2].status, cluster_health(faulty))
    with pytest.raises(CommandFailed, match="node-3 has a new fault"):
        harm.require_unharmed(None, "node-3", healthy[2].status, cluster_health(healthy))
