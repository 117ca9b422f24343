"""An operator can look up every alert, state, finding and log event that the product shows."""

import ast
import re

import yaml

from tests.support.new_user import PROJECT
from ticketing.deploy.files import render
from ticketing.deploy.monitoring import RUNBOOKS
from ticketing.reports.audit import Code
from ticketing.reports.diagnosis import ClusterState


def page(name):
    return (PROJECT / "docs" / name).read_text()


def calls(paths, names):
    nodes = (node for path in paths for node in ast.walk(ast.parse(path.read_text())))
    return [n for n in nodes if isinstance(n, ast.Call) and ast.unparse(n.func).rpartition(".")[2] in names]


def test_every_alert_links_to_its_runbook():
    (group,) = yaml.safe_load(render("ticketing.rules.yml", job="job", runbooks=RUNBOOKS))["groups"]
    sections = re.findall(r"^## (.*)", (PROJECT / RUNBOOKS).read_text(), re.MULTILINE)
    assert sorted(sections) == sorted(rule["alert"] for rule in group["rules"])
    for rule in group["rules"]:
        name = rule["alert"]
        assert rule["annotations"]["runbook_url"] == f"{RUNBOOKS}#{name.lower()}"
        assert f"[`{name}`](../operations/runbooks.md#{name.lower()})" in page("reference/alerts.md")


def test_troubleshooting_has_every_state_and_finding():
    text = page("operations/troubleshooting.md")
    states = {state.replace("_", " ") for state in ClusterState if state is not ClusterState.SERVING}
    assert states - set(re.findall(r"^### (.*)", text.lower(), re.MULTILINE)) == set()
    codes = {call.args[0].value for call in calls(PROJECT.glob("ticketing/admin/*.py"), {"Finding"})}
    assert "no_redundancy" in codes
    assert {code for code in codes if f"`{code}`" not in text} == set()


def test_the_reference_lists_the_audit_actions():
    section = page("reference/log-events.md").partition("## Audit actions")[2].partition("\n## ")[0]
    assert set(", ".join(re.findall(r"^\| ([a-z_, ]+) \|", section, re.MULTILINE)).split(", ")) == set(Code)


def test_the_reference_lists_the_log_events():
    sources = [
        path for name in ("node", "server", "gateway") for path in PROJECT.glob(f"ticketing/{name}/**/*.py")
    ]
    ids = (call.args[1] for call in calls(sources, {"log", "_log", "http_log"}) if len(call.args) > 1)
    logged = {event.value for event in ids if isinstance(event, ast.Constant)}
    cells = re.findall(r"^\| (`.*?`) \|", page("reference/log-events.md"), re.MULTILINE)
    listed = set(re.findall(r"`(.*?)`", "".join(cells)))
    assert logged - listed == set(), "add these to docs/reference/log-events.md"
    code = "".join(path.read_text() for path in sources)
    formatted = ("leave to stop given to ", "asks for its place at ", "asks to be dialled at ")
    removed = {event for event in listed if f'"{event}"' not in code and not event.startswith(formatted)}
    assert removed == set(), "1.x promises to keep these ids"
