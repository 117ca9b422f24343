"""An operator can look up every alert, state, finding and log event that the product shows."""

import ast
import re

import yaml

from tests.support.new_user import PROJECT
from tests.support.runbook import section
from ticketing.operate.deploy.files import render
from ticketing.operate.deploy.monitoring import RUNBOOKS
from ticketing.protocol.reports.audit import Code
from ticketing.protocol.reports.diagnosis import ClusterState


def page(name):
    return (PROJECT / "docs" / name).read_text()


def calls(paths, names):
    nodes = (node for path in paths for node in ast.walk(ast.parse(path.read_text())))
    return [n for n in nodes if isinstance(n, ast.Call) and ast.unparse(n.func).rpartition(".")[2] in names]


def test_every_alert_links_to_a_runbook_with_its_severity_and_delay():
    (group,) = yaml.safe_load(render("ticketing.rules.yml", job="job", runbooks=RUNBOOKS))["groups"]
    runbooks = section(RUNBOOKS, "Alert runbooks")
    assert sorted(re.findall(r"^### (.*)", runbooks, re.MULTILINE)) == sorted(
        rule["alert"] for rule in group["rules"]
    )
    for rule in group["rules"]:
        name = rule["alert"]
        assert rule["annotations"]["runbook_url"] == f"{RUNBOOKS}#{name.lower()}"
        delay = rule["for"].replace("s", " s").replace("m", " min")
        assert f"### {name}\n\n**{rule['labels']['severity'].title()}, after {delay}.**" in runbooks


def test_the_table_of_symptoms_lists_every_alert_once_beside_the_page_of_its_remedy():
    runbooks = re.findall(r"^### (\w+)", section(RUNBOOKS, "Alert runbooks"), re.MULTILINE)
    rows = re.findall(
        r"^\| \[.*?\]\((.*?)\) \|(.*)", section("troubleshooting", "Find the remedy"), re.MULTILINE
    )
    listed = [(alert, path) for path, cells in rows for alert in re.findall(r"Ticketing\w+", cells)]
    assert sorted(alert for alert, _ in listed) == sorted(runbooks)
    # This alert has several causes, so its runbook links to the table of those.
    listed.remove(("TicketingNoRedundancy", "incidents/node-down.md"))
    assert [alert for alert, path in listed if f"]({path}" not in section(RUNBOOKS, alert)] == []


def test_the_page_on_outages_has_every_state():
    table = section("quorum-loss", "Find the state").lower()
    states = {state.replace("_", " ") for state in ClusterState if state is not ClusterState.SERVING}
    assert states - set(re.findall(r"^\| (.*?) \|", table, re.MULTILINE)) == set()


def test_the_reference_lists_the_audit_actions():
    table = section("docs/reference/log-events.md", "Audit actions")
    assert set(", ".join(re.findall(r"^\| ([a-z_, ]+) \|", table, re.MULTILINE)).split(", ")) == set(Code)


def test_the_reference_lists_the_log_events():
    sources = [path for name in ("server", "gateway") for path in PROJECT.glob(f"ticketing/{name}/**/*.py")]
    ids = (call.args[1] for call in calls(sources, {"log", "_log", "http_log"}) if len(call.args) > 1)
    logged = {event.value for event in ids if isinstance(event, ast.Constant)}
    text = page("reference/log-events.md")
    cells = re.findall(r"^\| (`.*?`) \|", text, re.MULTILINE)
    others = re.findall(r"^Other events:([^.]*)", text, re.MULTILINE)
    listed = set(re.findall(r"`(.*?)`", "".join(cells + others)))
    assert logged - listed == set(), "add these to docs/reference/log-events.md"
    code = "".join(path.read_text() for path in sources)
    formatted = ("leave to stop given to ", "asks for its place at ", "asks to be dialled at ")
    removed = {event for event in listed if f'"{event}"' not in code and not event.startswith(formatted)}
    assert removed == set(), "1.x promises to keep these ids"


def test_the_reference_names_only_status_keys_that_exist():
    keys = set(re.findall(r"`([a-z]+_[a-z_]+)[`\[]", section("docs/reference/admin-api.md", "Status")))
    assert "redundancy_limit" in keys
    code = "".join(path.read_text() for path in PROJECT.glob("ticketing/**/*.py"))
    assert keys - set(re.findall(r"\w+", code)) == set()
