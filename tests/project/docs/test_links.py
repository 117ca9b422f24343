"""Links between pages, and pointers from the code to pages, lead somewhere."""

import ast
import re

from tests.project.docs.pages import PAGES
from tests.support.new_user import PROJECT

POINTER = r"\b((?:(?:docs|design|clients|benchmarks)/[\w/-]+|UPGRADING)\.md)(?:#([\w-]+))?"


def prose(page):
    return re.sub(r"^```.*?^```", "", page.read_text(), flags=re.MULTILINE | re.DOTALL)


def links(page):
    return re.findall(r"\]\((?!https?:)([^)\s]+)\)", prose(page))


def exists(target, anchor):
    if not (anchor and target.is_file()):
        return target.exists()
    headings = re.findall(r"^#+ (.*)", prose(target), re.MULTILINE)
    return anchor in {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_links_between_pages():
    broken = []
    for page in PAGES:
        for link in links(page):
            path, _, anchor = link.partition("#")
            if not exists(page.parent / path if path else page, anchor):
                broken.append(f"{page.relative_to(PROJECT)}: {link}")
    assert not broken, "\n".join(broken)


def test_pointers_from_the_code():
    patterns = (
        "ticketing/**/*.py",
        "tests/**/*.py",
        "benchmarks/**/*.py",
        "clients/rust/src/**/*.rs",
        "Makefile",
    )
    broken = [
        f"{source.relative_to(PROJECT)}: {path}#{anchor}"
        for pattern in patterns
        for source in PROJECT.glob(pattern)
        for path, anchor in re.findall(POINTER, source.read_text())
        if not exists(PROJECT / path, anchor)
    ]
    assert not broken, "\n".join(broken)


def test_the_functions_on_the_path_of_one_acquire():
    page = (PROJECT / "design/architecture.md").read_text()
    section = page.split("## Follow one acquire")[1].split("\n## ")[0]
    rows = re.findall(r"\| `([\w.]+)` \| `([\w/]+\.py)` \|", section)
    assert len(rows) == 9
    assert [name for name, file in rows if not defines(PROJECT / "ticketing" / file, name)] == []
    others = set(re.findall(r"`([A-Z][\w.]+)`", section)) - {name for name, _ in rows}
    sources = [
        file for part in ("node", "locks") for file in (PROJECT / "ticketing/server" / part).rglob("*.py")
    ]
    assert [name for name in others if not any(defines(file, name) for file in sources)] == []


def defines(file, dotted_name):
    """Return whether a file has this class, or this method of a class."""
    source, parts = file.read_text(), dotted_name.split(".")
    found = [ast.parse(source)] if f"class {parts[0]}" in source else []
    for part in parts:
        found = [child for node in found for child in node.body if getattr(child, "name", None) == part]
    return bool(found)


def test_what_the_last_releases_messages_and_alert_rules_print():
    """test_incident_pages.py checks the alerts' anchors in runbooks.md."""
    printed = """
        concepts/guarantees.md#the-verdict  guides/fencing.md  guides/testing.md  operations/close-a-leak.md
        operations/company-ca.md  operations/kubernetes.md
        operations/quorum-loss.md#recover-with-a-majority  operations/quorum-loss.md#without-an-operator
        operations/replace-a-node.md#resize  operations/replace-a-node.md#retire-a-host
        operations/restart-and-upgrade.md  operations/runbooks.md  operations/set-up.md#share-the-cluster-directory
        operations/set-up.md#use-the-compiled-build  operations/troubleshooting.md#clocks
        packages.md#choose-one-python-distribution  reference/admin-api.md  reference/clients.md
        reference/configuration.md  reference/exit-codes.md  reference/limits.md  reference/log-events.md
        reference/metrics.md  reference/state-files.md  reference/telemetry.md
    """
    pointers = [pointer.partition("#") for pointer in printed.split()]
    assert [path for path, _, anchor in pointers if not exists(PROJECT / "docs" / path, anchor)] == []
