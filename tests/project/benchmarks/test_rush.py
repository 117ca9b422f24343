"""The rush benchmark counts and reports correctly. No test here judges speed."""

from xml.etree import ElementTree as ET

import pytest

from benchmarks.results import FILE, Results
from benchmarks.rush import chart, plan, tables
from benchmarks.rush.measure import measure, open_shops
from benchmarks.systems.ours import Standalone
from benchmarks.systems.processes import PROJECT


def test_the_chart_matches_the_results():
    published = PROJECT / chart.FILE
    text = published.read_text() if published.exists() else None
    assert text == chart.draw(Results.read(PROJECT / FILE)), "run `python -m benchmarks.page`"


def test_the_chart_and_its_table_show_each_systems_sales():
    results = Results()
    for system, sales in zip(plan.CHART_SYSTEMS, (400, 600, 800, 200, 0), strict=True):
        for load in plan.CHART:
            run = {"system": system.name, "sales_per_s": sales, "arrived_percent": 100 if sales else 60}
            run |= {"workers": 100, "first_second": 50, "client_cpu_us": 100}
            results.add("rushes", plan.PEERS, load._asdict() | run)
    assert "| 6,000 | etcd, 3 nodes on disk | 100 | 0; only 60 % arrived | 50 | 0.36 |" in tables.peers(
        results
    )
    last = ET.fromstring(chart.draw(results)).findall(f"*[@cx='{chart.RIGHT}']")
    heights = [(chart.BOTTOM - int(point.get("cy"))) / (chart.BOTTOM - chart.TOP) for point in last]
    assert heights == [0.5, 0.75, 1, 0.25, 0]


@pytest.mark.slow
@pytest.mark.parametrize(
    "client", [plan.FLEET._replace(workers=6), plan.THREADS, plan.GATEWAY], ids=lambda client: client.name
)
def test_patient_buyers_are_served_and_use_every_grant(client):
    with Standalone() as node, open_shops(node, client) as shops:
        stats = measure(node, shops, plan.CALM._replace(rate=200, max_waiting=100), 0.5)
    assert stats["served"] == stats["arrived_percent"] > 0  # 100 buyers were planned.
    assert stats["unused_percent"] == stats["elections"] == 0
