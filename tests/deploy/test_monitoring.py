"""The alert rules and dashboard queries, with promtool and with a real Prometheus that scrapes a real cluster."""

import asyncio
import json
import re
import shutil
import subprocess
import urllib.parse
import urllib.request

import pytest
import yaml

from tests.deploy.dashboard import colour, legend, read_panels
from tests.deploy.generate import deploy, init
from tests.support.cluster import free_client_port
from tests.support.needs import missing
from tests.support.response_times import LAYOUTS, sites
from tests.support.waiting import until
from ticketing import TicketBroker
from ticketing.cli.main import main

# Series are "metric instance [extra labels]"; values use promtool's notation, with one sample per minute.
HEALTHY = {
    "up a": "1x20",
    "up b": "1x20",
    "serving a": "1x20",
    "serving b": "0x20",
    "redundancy a": "1x20",
    'member_linked a place="node-1"': "1x20",
    'member_linked a place="node-2"': "1x20",
    "clock_gate_open a": "1x20",
    "certificate_expiry_timestamp_seconds a": f"{15 * 86400}x20",
    "certificate_fault a": "0x20",
    "disk_fault a": "0x20",
    "reload_fault a": "0x20",
    "loop_busy_ratio a": "0.5x20",
    "loop_longest_turn_seconds a": "0.01x20",
    "longest_limited_wait_seconds a": "2x20",
    'limit_used a limit="sessions"': "17999x20",
    'limit_max a limit="sessions"': "20000x20",
    "client_connections a": "50x20",
    "client_connections_max a": "100x20",
    'lock_events_total a event="expired"': "7x20",
    'lock_events_total a event="granted"': "0+9x20",
    'client_events_total a event="wrong_token"': "7x20",
}
PAUSE_AGE = 'pause_age_seconds a kind="prefix" key="deploy/"'
SHORT_CERTIFICATE = {"certificate_expiry_timestamp_seconds a": f"{6 * 3600}x20"}


def responses(rows):
    values = {'node_info a place="node-1"': "1x20", 'node_info b place="node-2"': "1x20"}
    for instance, row in zip("abcde", rows, strict=False):
        for number, ms in enumerate(row, 1):
            values[f'member_linked {instance} place="node-{number}"'] = "1x20"
            if ms is not None:
                values[f'member_response_seconds {instance} place="node-{number}"'] = f"{ms / 1000}x20"
    return values


CASES = [
    ({}, []),
    (dict.fromkeys(HEALTHY, "_"), ["NotServing"]),
    (dict.fromkeys(HEALTHY, "1x16 stale") | {"up a": "1x16 0x3"}, ["NotServing", "NodeDown"]),
    ({"serving a": "0x20"}, ["NotServing"]),
    ({"serving a": "1x19 0"}, []),  # An election.
    ({"clients_silent_seconds a": "0+60x20", "clients_present_seconds b": "0+60x20"}, ["ClientsShutOut"]),
    ({"clients_silent_seconds a": "0+60x20", "clients_present_seconds b": "0x20"}, []),  # An idle cluster.
    (
        {"clients_silent_seconds b": "0+60x20", "clients_present_seconds a": "0+60x20"},
        [],
    ),  # A blocked follower.
    ({"redundancy a": "0x20", "up b": "0x20"}, ["NoRedundancy", "NodeDown"]),
    ({"redundancy a": "0x20", 'member_linked a place="node-2"': "_"}, []),  # A standalone node.
    ({"stop_notice_seconds b": "_x19 120 60"}, ["RolloutStuck"]),  # Half of the shortest wait is left.
    ({"stop_notice_seconds b": "_x20 600"}, []),  # The previous pod is about to be ready.
    ({"stop_notice_seconds b": "_x17 600 540 stale"}, []),  # The rollout has gone on.
    ({"clock_gate_open a": "0x20"}, ["ClockCheckFailing"]),
    ({"clock_gate_open b": "0x20"}, []),  # A follower's clock does not stop grants.
    ({"clock_source_lost b": "1x20", "clock_source_error_ratio b": "0.1x20"}, ["TimeSourceLost"]),
    ({"clock_source_lost b": "0x16 1x3"}, []),  # chronyd has just started.
    ({"certificate_expiry_timestamp_seconds a": f"{13 * 86400}x20"}, ["CertificateExpiring"]),
    (SHORT_CERTIFICATE | {"certificate_warning_timestamp_seconds a": "3600x20"}, []),
    (SHORT_CERTIFICATE | {"certificate_warning_timestamp_seconds a": "600x20"}, ["CertificateExpiring"]),
    ({"certificate_fault a": "1x20"}, ["CertificateInvalid"]),
    ({"disk_fault a": "1x20"}, ["DiskFailed"]),
    ({"reload_fault a": "1x20"}, ["ReloadFailed"]),
    ({"tokens_outdated b": "1x20"}, ["TokensOutdated"]),
    ({"only_revoked_tokens b": "1x20"}, ["OnlyRevokedTokens"]),
    ({"loop_busy_ratio a": "0.9x20"}, ["LoopBusy"]),
    *((responses(rows), ["LeaderSlow"] if better else []) for rows, better in LAYOUTS.values()),
    (responses(sites("abb")) | {"loop_busy_ratio a": "0.9x20"}, ["LoopBusy"]),
    ({"loop_longest_turn_seconds a": "0.3x20"}, ["LoopStalling"]),
    ({'limit_used a limit="sessions"': "18000x20"}, ["NearLimit"]),
    ({"client_connections a": "95x20"}, ["ConnectionsNearLimit"]),
    ({'lock_events_total a event="expired"': "0+1x20"}, ["LeasesExpiring"]),
    ({'lock_events_total a event="busy_keys"': "0+1x20"}, ["RequestsRefused"]),
    ({'lock_events_total a event="busy_pool"': "0+1x20"}, ["RequestsRefused"]),
    ({'lock_events_total a event="busy_paused"': "0+99x20", "longest_wait_seconds a": "0+60x20"}, []),
    ({PAUSE_AGE: "85000+60x20"}, []),
    ({PAUSE_AGE: "86000+60x20"}, ["LongPause"]),
    (
        {PAUSE_AGE: "86000+60x19 stale", PAUSE_AGE.replace(" a ", " b "): "_x20"},
        ["LongPause"],
    ),  # An election.
    ({PAUSE_AGE: "86000+60x15 stale"}, []),  # The operator has resumed the prefix.
    ({'client_events_total b event="wrong_token"': "0x13 20+20x6"}, ["AuthenticationFailing"]),
    ({'client_events_total b event="wrong_token"': "0x15 3x4"}, []),  # One mistyped token.
    ({'client_events_total b event="wrong_token"': "0+20x17 340x2"}, []),  # The token has been corrected.
    ({'client_events_total b event="auth_failed"': "0+9x20"}, []),  # An HTTP check of the client port.
    ({"longest_limited_wait_seconds a": "25 3 " * 10 + "25"}, ["LongWait"]),  # Waiters time out and return.
    (  # The leader changes.
        {"longest_limited_wait_seconds a": "25x17 stale", "longest_limited_wait_seconds b": "_x18 0 25 25"},
        ["LongWait"],
    ),
    ({"longest_limited_wait_seconds a": "0x17 30 90 0"}, []),  # One slow holder.
]


def need_prometheus():
    if not (shutil.which("prometheus") and shutil.which("promtool")):
        missing("this test needs Prometheus (Debian: apt-get install prometheus)")


def read_rules(out):
    (group,) = yaml.safe_load((out / "ticketing.rules.yml").read_text())["groups"]
    return {rule["alert"].removeprefix("Ticketing"): rule["expr"] for rule in group["rules"]}


def series(short):
    metric, instance, *labels = short.split()
    labels = ",".join(['job="locks"', f'instance="{instance}"', *labels])
    return f"{'' if metric == 'up' else 'ticketing_'}{metric}{{{labels}}}"


@pytest.mark.slow
def test_each_alert_fires_for_its_condition_only(tmp_path):
    need_prometheus()
    out = deploy(init(tmp_path, ("a", "b", "c")), "monitoring", "--job", "locks")
    assert {alert for _, alerts in CASES for alert in alerts} == set(read_rules(out))
    firing = {"expr": 'count by (alertname) (ALERTS{alertstate="firing", job="locks"})', "eval_time": "20m"}
    tests = []
    for changes, alerts in CASES:
        inputs = [{"series": series(name), "values": values} for name, values in (HEALTHY | changes).items()]
        expected = [{"labels": f'{{alertname="Ticketing{alert}"}}', "value": 1} for alert in alerts]
        tests.append(
            {
                "interval": "1m",
                "input_series": inputs,
                "promql_expr_test": [firing | {"exp_samples": expected}],
            }
        )
    (out / "tests.yml").write_text(json.dumps({"rule_files": ["ticketing.rules.yml"], "tests": tests}))
    for command in ("check config prometheus.yml", "test rules tests.yml"):
        subprocess.run(["promtool", *command.split()], cwd=out, timeout=60, check=True)


@pytest.mark.slow
def test_alerts_quote_other_metrics(tmp_path):
    need_prometheus()
    out = deploy(init(tmp_path, ("a", "b", "c")), "monitoring", "--job", "locks")
    (group,) = yaml.safe_load((out / "ticketing.rules.yml").read_text())["groups"]
    sentences = {
        "NoRedundancy": "One more failure stops all grants. {} Run `ticketing status`.",
        "TimeSourceLost": "Node a has no time source. {} Run `ticketing clock`.",
    }
    limited, ratio = 'redundancy_limited a cause="clock"', "clock_source_error_ratio a"
    used = "It has used 12% of the allowed error, and a restart of chronyd would now keep it from leading."
    tests = []
    for kind, quoted, words in (
        ("NoRedundancy", {limited: "1x20"}, "Cause: clock."),
        ("NoRedundancy", {limited: "0x20"}, "A node is missing, and one more crash loses all locks."),
        ("TimeSourceLost", {ratio: "0.12x20"}, used),
        ("TimeSourceLost", {ratio: "1.2x20"}, "Its clock check fails."),
        ("TimeSourceLost", {}, "Its clock check fails."),
    ):
        (rule,) = (rule for rule in group["rules"] if rule["alert"] == f"Ticketing{kind}")
        values = HEALTHY | {"redundancy a": "0x20", "clock_source_lost a": "1x20"} | quoted
        alert = {
            "exp_labels": rule["labels"] | {"job": "locks", "instance": "a"},
            "exp_annotations": rule["annotations"] | {"summary": sentences[kind].format(words)},
        }
        tests.append(
            {
                "interval": "1m",
                "input_series": [{"series": series(name), "values": each} for name, each in values.items()],
                "alert_rule_test": [{"alertname": rule["alert"], "eval_time": "20m", "exp_alerts": [alert]}],
            }
        )
    (out / "tests.yml").write_text(json.dumps({"rule_files": ["ticketing.rules.yml"], "tests": tests}))
    subprocess.run(["promtool", "test", "rules", "tests.yml"], cwd=out, timeout=60, check=True)


@pytest.mark.slow
def test_alerts_name_a_pause_and_send_a_small_pool_to_its_list(tmp_path):
    need_prometheus()
    out = deploy(init(tmp_path, ("a",)), "monitoring", "--job", "locks")
    (group,) = yaml.safe_load((out / "ticketing.rules.yml").read_text())["groups"]
    refused = "Requests keep being refused ({}). {}".format
    summaries = {
        "busy_pool": "They need more permits than their pool has in service. Run `ticketing pool list`.",
        "busy_keys": "Check the load and the limits in node.toml.",
    }
    paused = "The prefix deploy/ has been paused for a day or more. Run `ticketing status` for the reason."
    expected = {
        "TicketingLongPause": [({"kind": "prefix", "key": "deploy/"}, paused)],
        "TicketingRequestsRefused": [
            ({"event": name}, refused(name, words)) for name, words in summaries.items()
        ],
    }
    values = {PAUSE_AGE: "90000+60x20"} | {
        f'lock_events_total a event="{name}"': "0+1x20" for name in summaries
    }
    checks = [
        {
            "alertname": rule["alert"],
            "eval_time": "20m",
            "exp_alerts": [
                {
                    "exp_labels": rule["labels"] | {"job": "locks"} | labels,
                    "exp_annotations": rule["annotations"] | {"summary": summary},
                }
                for labels, summary in expected[rule["alert"]]
            ],
        }
        for rule in group["rules"]
        if rule["alert"] in expected
    ]
    assert len(checks) == len(expected)
    inputs = [{"series": series(name), "values": each} for name, each in values.items()]
    tests = [{"interval": "1m", "input_series": inputs, "alert_rule_test": checks}]
    (out / "tests.yml").write_text(json.dumps({"rule_files": ["ticketing.rules.yml"], "tests": tests}))
    subprocess.run(["promtool", "test", "rules", "tests.yml"], cwd=out, timeout=60, check=True)


def test_alerts_link_to_a_hosted_manual(tmp_path):
    page = "https://docs.example/operations/runbooks.html"
    out = deploy(init(tmp_path, ("a",)), "monitoring", "--runbook-url", page)
    (group,) = yaml.safe_load((out / "ticketing.rules.yml").read_text())["groups"]
    assert group["rules"][0]["annotations"]["runbook_url"] == f"{page}#ticketingnotserving"


@pytest.mark.parametrize(
    "url", ["", "runbooks.html", 'https://a.example/"', "https://a.example/{{x}}", "https://a/#b"]
)
def test_a_runbook_url_that_would_break_the_rules_is_refused(tmp_path, url, capsys):
    assert main(["deploy", "monitoring", "--dir", str(init(tmp_path, ("a",))), "--runbook-url", url]) == 2
    assert "--runbook-url: must be" in capsys.readouterr().err


def test_tiles_show_the_present_and_panels_do_not_overlap(tmp_path):
    out = deploy(init(tmp_path, ("a",)), "monitoring")
    panels = json.loads((out / "grafana-dashboard.json").read_text())["panels"]
    assert len({panel["id"] for panel in panels}) == len(panels)
    assert len({(panel["gridPos"]["x"], panel["gridPos"]["y"]) for panel in panels}) == len(panels)
    assert all(panel["gridPos"]["x"] + panel["gridPos"]["w"] <= 24 for panel in panels)
    # With a range query, a tile keeps showing the last value from before an outage.
    assert all(panel["targets"][0]["instant"] for panel in panels if panel["type"] == "stat")


class Prometheus:
    """Queries a Prometheus server that runs on the generated files."""

    def __init__(self, out):
        self.address = f"127.0.0.1:{free_client_port(1)}"
        self.rules = read_rules(out)
        dashboard = json.loads((out / "grafana-dashboard.json").read_text())
        self.panels = read_panels(out)
        self.queries = {(p["id"], t["refId"]): t["expr"] for p in self.panels.values() for t in p["targets"]}
        self.queries |= {note["name"]: note["expr"] for note in dashboard["annotations"]["list"]}

    def samples(self, expression):
        expression = expression.replace("$job", "ticketing").replace("$__rate_interval", "1m")
        url = f"http://{self.address}/api/v1/query?query={urllib.parse.quote(expression)}"
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=10) as response:
            return [
                (each["metric"], float(each["value"][1])) for each in json.load(response)["data"]["result"]
            ]

    def query(self, expression):
        return [value for _, value in self.samples(expression)]

    def shown(self, title):
        """Return a panel's present values, by the names in its legend."""
        (panel,) = (panel for panel in self.panels.values() if panel["title"] == title)
        return {
            legend(target, labels): value
            for target in panel["targets"]
            for labels, value in self.samples(target["expr"])
        }

    def tile_colours(self):
        tiles = [panel for panel in self.panels.values() if panel["type"] == "stat"]
        return {
            colour(tile, value)
            for tile in tiles
            for value in self.query(tile["targets"][0]["expr"]) or [None]
        }

    async def evaluate_when(self, condition):
        """Wait for `condition`, then return the rules that match and the result of every dashboard query."""
        await until(lambda: self.query(condition), condition, 40)
        matching = {name for name, expression in self.rules.items() if self.query(expression)}
        panels = {key: self.query(expression) for key, expression in self.queries.items()}
        return matching - {
            "LeaderSlow",
            "LoopBusy",
            "LoopStalling",
            "LongWait",
        }, panels  # These depend on the machine's load.


@pytest.fixture
async def monitored(make_cluster):
    need_prometheus()
    cluster = make_cluster(3, ("--tls",))
    out = deploy(cluster.folder, "monitoring")
    cluster.start()
    for path in out.glob("*.yml"):
        path.write_text(re.sub(r"(interval|for): (5|15|30)s", r"\1: 1s", path.read_text()))
    prometheus, log = Prometheus(out), out / "log"
    command = [
        "prometheus",
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=data",
        f"--web.listen-address={prometheus.address}",
    ]
    with log.open("w") as output, subprocess.Popen(command, cwd=out, stderr=output) as process:  # noqa: ASYNC220
        try:
            await until(lambda: "Server is ready" in log.read_text(), "Prometheus starts", 30)
            yield cluster, prometheus
        finally:
            process.kill()


@pytest.mark.process
async def test_rules_and_panels_follow_a_healthy_degraded_and_dead_cluster(monitored):
    cluster, prometheus = monitored
    tiles = (2, "A"), (3, "A"), (5, "A")  # Serving leaders, redundancy, nodes up.
    leader = await cluster.wait_healthy()
    alerts, panels = await prometheus.evaluate_when("count(sum_over_time(ticketing_ready[1m]) >= 3) == 3")
    assert (alerts, [panels[tile] for tile in tiles]) == (set(), [[1], [1], [3]])
    assert panels[32, "B"] == [min(20_000, (await leader.status())["process"]["client_connections_max"])]
    assert panels[39, "A"] == [0] * 5  # The use of each limit.
    assert prometheus.tile_colours() == {"green"}
    names = {"node-1", "node-2", "node-3"}
    assert prometheus.shown("Leader") == {name: name == leader.place for name in names}
    assert set(prometheus.shown("Process CPU")) == names | {f"{name} loop" for name in names}
    pairs = {f"{one} > {other}" for one in names for other in names - {one}}
    assert set(prometheus.shown("Wall clock difference")) == pairs
    assert set(prometheus.shown("Response time")) == names - {leader.place} | {f"{leader.place} (leader)"}
    for change in (
        {"action": "set", "key": "gpu", "limit": 8},
        {"action": "disable", "key": "gpu", "slot": 3},
        {"action": "pause", "key": "deploy/", "prefix": True},
    ):
        await leader.admin_request("POST", "/v1/controls", change | {"reason": "test"})
    await prometheus.evaluate_when("ticketing_pause_age_seconds")
    assert prometheus.shown("Pool permits") == {"gpu in use": 0, "gpu limit": 8}
    assert prometheus.shown("Disabled slots") == {"gpu": 1}
    assert set(prometheus.shown("Pauses")) == {"prefix deploy/"}
    used = re.findall(r"ticketing_\w+", " ".join([*prometheus.rules.values(), *prometheus.queries.values()]))
    absent = {name for name in used if not prometheus.query(name)}
    # This cluster has no learner, no rollout and no chrony check.
    assert absent == {
        "ticketing_learner_lag_entries",
        "ticketing_stop_notice_seconds",
        "ticketing_clock_source_lost",
        "ticketing_clock_source_error_ratio",
    }
    (days,) = prometheus.query("min(ticketing_certificate_expiry_timestamp_seconds - time()) / 86400")
    warning = prometheus.query("min(ticketing_certificate_warning_timestamp_seconds - time()) / 86400")
    assert [*warning, *panels[6, "A"]] == pytest.approx([days - 14] * 2, abs=0.01)

    async with TicketBroker.from_config(cluster.folder) as broker:
        ticket = await broker.lock("stuck", lease=200).acquire()
        standby = asyncio.create_task(broker.lead("stuck", lambda _: asyncio.sleep(0)))
        await prometheus.evaluate_when("ticketing_longest_wait_seconds > 0")
        any_wait = prometheus.rules["LongWait"].replace("> 10", "> 0")
        assert not prometheus.query(any_wait)
        waiter = asyncio.create_task(broker.acquire("stuck", 60, 5, 0))
        await prometheus.evaluate_when(any_wait)
        await ticket.release()
        await standby
        await (await waiter).release()

    victim = cluster.others(leader)[0]
    victim.kill()
    alerts, panels = await prometheus.evaluate_when("sum(up) == 2 and max(ticketing_redundancy) == 0")
    assert (alerts, [panels[tile] for tile in tiles]) == ({"NodeDown", "NoRedundancy"}, [[1], [0], [2]])
    assert prometheus.shown("Nodes down") == {victim.place: 1}
    await prometheus.evaluate_when(f'absent(ticketing_member_heard_seconds{{place="{victim.place}"}})')
    assert prometheus.shown("Time since last message")[victim.place] > 9
    assert prometheus.shown("Missing links") == dict.fromkeys(names - {victim.place}, 1)

    await leader.admin_request("POST", "/v1/stop-notice", {"in_s": 600})
    alerts, _ = await prometheus.evaluate_when("ticketing_stop_notice_seconds < 600")
    assert alerts == {"NodeDown", "NoRedundancy", "RolloutStuck"}

    cluster.end()
    firing = 'ALERTS{alertname="TicketingNotServing", alertstate="firing"} and on () sum(up) == 0'
    alerts, panels = await prometheus.evaluate_when(firing)
    assert (alerts, [panels[tile] for tile in tiles]) == ({"NodeDown", "NotServing"}, [[0], [], [0]])
    assert prometheus.tile_colours() == {"red", "text"}


async def throttle(node):
    """Imitate a CPU quota. The pauses are too short for an election."""
    for _ in range(1_000):
        try:
            await node.pause()
            await asyncio.sleep(0.11)
        finally:
            node.resume()
        await asyncio.sleep(0.02)


@pytest.mark.process
@pytest.mark.exhaustive
async def test_a_throttled_leader_raises_the_alert_until_it_hands_over(monitored):
    cluster, prometheus = monitored
    leader = await cluster.wait_healthy()
    firing = f'ALERTS{{alertname="TicketingLeaderSlow", alertstate="firing", place="{leader.place}"}}'
    quota = asyncio.create_task(throttle(leader))
    try:
        await until(lambda: prometheus.query(firing), "the alert fires", 60, 0.5)
        await leader.admin_request("POST", "/v1/transfer", {})
        await prometheus.evaluate_when(f"absent({firing}) and on () ticketing_serving == 1")
        assert not prometheus.query(prometheus.rules["LeaderSlow"])
    finally:
        quota.cancel()
        await asyncio.wait([quota])
