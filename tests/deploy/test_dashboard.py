"""What the dashboard's tiles show for clusters of each size. `test_monitoring.py` runs its queries on real nodes."""

import json
import shutil
import subprocess

import pytest

from tests.deploy.generate import deploy, init
from tests.support.needs import missing


def tiles(folder, hosts):
    out = deploy(init(folder, tuple(hosts)), "monitoring")
    panels = json.loads((out / "grafana-dashboard.json").read_text())["panels"]
    return {panel["title"]: panel for panel in panels if panel["type"] == "stat"}


@pytest.mark.parametrize(
    ("hosts", "nodes_up", "redundancy"),
    [
        ("a", "red green", "green"),
        ("abc", "red red orange green", "red green"),
        ("abcde", "red red red orange orange green", "red orange green"),
    ],
)
def test_colours_follow_the_size_of_the_cluster(tmp_path, hosts, nodes_up, redundancy):
    found = tiles(tmp_path, hosts)
    for title, colours in ("Nodes up", nodes_up), ("Redundancy", redundancy):
        steps = found[title]["fieldConfig"]["defaults"]["thresholds"]["steps"]
        for value, colour in enumerate(colours.split()):
            reached = [step["color"] for step in steps if (step["value"] or 0) <= value]
            assert reached[-1] == colour, (title, value)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("title", "metric", "good"), [("Nodes down", "up", 1), ("Failed disks", "ticketing_disk_fault", 0)]
)
def test_a_tile_names_each_faulty_node_or_says_none(tmp_path, title, metric, good):
    if not shutil.which("promtool"):
        missing("Prometheus is not installed (Debian: apt-get install prometheus)")
    query = tiles(tmp_path, "abc")[title]["targets"][0]["expr"].replace("$job", "t")
    series = [
        {"series": f'{metric}{{job="t",instance="{node}"}}', "values": f"{good} {later}"}
        for node, later in (("a", good), ("b", 1 - good), ("c", 1 - good))
    ]
    checks = [
        {
            "expr": f"sum by (instance) ({query})",
            "eval_time": time,
            "exp_samples": [{"labels": f'{{instance="{name}"}}', "value": shown[name]} for name in shown],
        }
        for time, shown in (("0m", {"none": 0}), ("1m", {"b": 1, "c": 1}), ("10m", {}))
    ]
    file = tmp_path / "test.json"
    file.write_text(
        json.dumps({"tests": [{"interval": "1m", "input_series": series, "promql_expr_test": checks}]})
    )
    done = subprocess.run(["promtool", "test", "rules", file], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_each_job_has_its_own_dashboard_and_the_default_keeps_its_identity(tmp_path):
    cluster, found = init(tmp_path, ("a",)), []
    for options in ((), ("--force", "--job", "x" * 30)):
        dashboard = json.loads(
            (deploy(cluster, "monitoring", *options) / "grafana-dashboard.json").read_text()
        )
        found.append((dashboard["uid"], dashboard["title"]))
    assert found == [("ticketing", "Ticketing"), (f"ticketing-{'x' * 30}", f"Ticketing ({'x' * 30})")]
