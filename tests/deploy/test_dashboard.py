"""What the dashboard's tiles and graphs show. `test_monitoring.py` runs its queries on real nodes."""

import json
import re
import shutil
import subprocess

import pytest

from tests.deploy.dashboard import colour, read_panels
from tests.deploy.generate import deploy, init
from tests.support.needs import missing
from tests.support.response_times import sites


def by_title(folder, hosts):
    """A tile hides a graph with the same title."""
    out = deploy(init(folder, tuple(hosts)), "monitoring")
    return {panel["title"]: panel for panel in reversed(read_panels(out).values())}


@pytest.fixture
def panels(tmp_path):
    return by_title(tmp_path, "abc")


@pytest.mark.parametrize(
    ("hosts", "nodes_up", "redundancy"),
    [
        ("a", "red green", "green"),
        ("abc", "red red orange green", "red green"),
        ("abcde", "red red red orange orange green", "red orange green"),
    ],
)
def test_colours_follow_the_size_of_the_cluster(tmp_path, hosts, nodes_up, redundancy):
    found = by_title(tmp_path, hosts)
    for title, colours in ("Nodes up", nodes_up), ("Redundancy", redundancy):
        for value, expected in enumerate(colours.split()):
            assert colour(found[title], value) == expected, (title, value)


def test_a_tile_without_data_is_never_green_and_red_only_for_an_outage(panels):
    colours = {title: colour(panel, None) for title, panel in panels.items() if panel["type"] == "stat"}
    assert "green" not in colours.values()
    # A cluster without TLS has no certificate, so that tile must not be among these.
    red = {title for title, found in colours.items() if found == "red"}
    assert red == {"Serving leaders", "Redundancy", "Clock check", "Nodes up"}
    assert colour(panels["Days to renew a certificate"], -0.5) == "red"


def test_only_an_expiry_draws_a_red_line_among_the_ends_of_grants(panels):
    ends = panels["How grants end"]
    colours = {
        override["matcher"]["options"]: override["properties"][0]["value"]["fixedColor"]
        for override in ends["fieldConfig"]["overrides"]
    }
    assert set(colours) == set(re.search(r'event=~"(.*?)"', ends["targets"][0]["expr"])[1].split("|"))
    assert [event for event in colours if colours[event] == "red"] == ["expired"]
    # In a stack, a series that is 0 draws its line on top of the series below it.
    graphs = [panel for panel in panels.values() if panel["type"] == "timeseries"]
    assert {graph["fieldConfig"]["defaults"]["custom"]["stacking"]["mode"] for graph in graphs} == {"none"}


def test_only_rates_are_shown_per_second(panels):
    for title, panel in panels.items():
        if panel["fieldConfig"]["defaults"]["unit"] == "ops":
            assert all("rate(" in target["expr"] for target in panel["targets"]), title


def test_no_legend_calls_a_node_by_its_address(panels):
    targets = [target for panel in panels.values() for target in panel["targets"]]
    assert [target for target in targets if "instance" in target["legendFormat"]] == []


def assert_shown(folder, target, series, shown):
    """Give promtool a sample of each series every 10 s. `shown` has the values by node, for each time."""
    if not shutil.which("promtool"):
        missing("Prometheus is not installed (Debian: apt-get install prometheus)")
    inputs = [{"series": name.replace("{", '{job="t",'), "values": each} for name, each in series.items()]
    checks = [
        {
            "expr": f"sum by (place) ({target['expr'].replace('$job', 't')})",
            "eval_time": time,
            "exp_samples": [{"labels": f'{{place="{name}"}}', "value": values[name]} for name in values],
        }
        for time, values in shown.items()
    ]
    file = folder / "test.json"
    file.write_text(
        json.dumps({"tests": [{"interval": "10s", "input_series": inputs, "promql_expr_test": checks}]})
    )
    done = subprocess.run(["promtool", "test", "rules", file], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def identities(values):
    return {f'ticketing_node_info{{instance="{host}",place="node-{host}"}}': values for host in "abc"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("title", "metric", "good"), [("Nodes down", "up", 1), ("Failed disks", "ticketing_disk_fault", 0)]
)
def test_a_tile_names_each_faulty_node_or_says_none(tmp_path, panels, title, metric, good):
    series = identities("1 1") | {
        f'{metric}{{instance="{node}"}}': f"{good} {later}"
        for node, later in (("a", good), ("b", 1 - good), ("c", 1 - good))
    }
    # After a restart of Prometheus, an earlier identity of a node stays visible for five minutes.
    series['ticketing_node_info{instance="b",place="node-b",version="older"}'] = "1"
    shown = {"0s": {"none": 0}, "10s": {"node-b": 1, "node-c": 1}, "10m": {}}
    assert_shown(tmp_path, panels[title]["targets"][0], series, shown)


@pytest.mark.slow
def test_a_node_that_is_down_keeps_its_name_or_shows_its_address_if_it_never_ran(tmp_path, panels):
    series = identities("1 stale") | {'up{instance="a"}': "1 0x400", 'up{instance="d"}': "0x400"}
    assert_shown(tmp_path, panels["Nodes down"]["targets"][0], series, {"1h": {"node-a": 1, "d": 1}})


@pytest.mark.slow
def test_a_silent_voter_stays_in_the_graph_until_it_is_removed(tmp_path, panels):
    series = {
        # A node forgets the time of the last message after 10 s.
        'ticketing_member_heard_seconds{instance="a",place="b"}': "0 0 10 stale",
        'ticketing_member_linked{instance="a",place="b"}': "1 1 0x200 stale",
    }
    # This is between two steps of the subquery, because Prometheus 2 and 3 differ at the start of a range.
    shown = {"20s": {"b": 10}, "5m": {"b": 290}, "30m5s": {"b": 895}, "40m": {}}
    assert_shown(tmp_path, panels["Time since last message"]["targets"][0], series, shown)


@pytest.mark.slow
def test_response_times_show_a_distant_leader(tmp_path, panels):
    series = identities("1") | {'ticketing_serving{instance="a"}': "1"}
    for host, row in zip("abc", sites("xyy"), strict=True):
        for peer, ms in zip("abc", row, strict=True):
            series[f'ticketing_member_response_seconds{{instance="{host}",place="node-{peer}"}}'] = (
                f"{ms / 1000}"
            )
    followers, leader = panels["Response time"]["targets"]
    assert_shown(tmp_path, followers, series, {"0s": {"node-b": 0.001, "node-c": 0.001}})
    assert_shown(tmp_path, leader, series, {"0s": {"node-a": 0.04}})


def test_each_job_has_its_own_dashboard_and_the_default_keeps_its_identity(tmp_path):
    cluster, found = init(tmp_path, ("a",)), []
    for options in ((), ("--force", "--job", "x" * 30)):
        dashboard = json.loads(
            (deploy(cluster, "monitoring", *options) / "grafana-dashboard.json").read_text()
        )
        found.append((dashboard["uid"], dashboard["title"]))
    assert found == [("ticketing", "Ticketing"), (f"ticketing-{'x' * 30}", f"Ticketing ({'x' * 30})")]
