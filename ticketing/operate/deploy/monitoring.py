"""A Prometheus scrape job, alert rules and a Grafana dashboard."""

import json
import re
from collections.abc import Callable

from ticketing.common.inputs.problems import config_error
from ticketing.operate.deploy.cluster import DeployedCluster
from ticketing.operate.deploy.files import Files, render

RUNBOOKS = "docs/operations/runbooks.md"
"""The manual has no public address, so by default the alerts name the page in a checkout."""

_NAMED = (
    '* on (job, instance) group_left (place) topk by (job, instance) (1, ticketing_node_info{job=~"$job"})'
)
"""Gives a node's series its name, which commands accept. `topk` keeps the join valid if a node has two identities."""


def monitoring_files(
    cluster: DeployedCluster, job: str, token: Callable[[], str], runbooks: str | None = None
) -> Files:
    """Return the files for a Prometheus job. `token` is called only if a scrape needs a read-only token."""
    if not re.fullmatch(r"[A-Za-z0-9_-]{1,30}", job):
        raise config_error("must be 1 to 30 letters, digits, hyphens or underscores", key="--job")
    if runbooks is not None and not re.fullmatch(r"https?://[\w.~:/?@!$&()*+,;=%\[\]-]+", runbooks):
        raise config_error(
            "must be the http or https address of a page, without a # part", key="--runbook-url"
        )
    files = {
        "ticketing.rules.yml": render("ticketing.rules.yml", job=job, runbooks=runbooks or RUNBOOKS),
        "grafana-dashboard.json": _dashboard(job, len(cluster.specs)),
    }
    scrape = render("prometheus.yml", job=job, targets=json.dumps([spec.admin for spec in cluster.specs]))
    settings = [node.settings for node in cluster.nodes.values()]
    if settings[0].tls is not None:
        files["ca.pem"] = settings[0].tls.ca.read_text(encoding="utf-8", errors="replace")
        scrape += "    scheme: https\n    tls_config: {ca_file: ca.pem}\n"
    if not all(node.metrics_open for node in settings):
        files["read-only-token"] = token()
        scrape += "    authorization: {credentials_file: read-only-token}\n"
    return {"prometheus.yml": scrape} | files


def _dashboard(job: str, nodes: int) -> str:
    """Return the dashboard. A tile is green only at the best value that a cluster of this size can have."""
    majority = nodes // 2 + 1
    # An import replaces the dashboard with the same uid or title. A uid may have 40 characters.
    default = job == "ticketing"
    return render(
        "grafana-dashboard.json",
        uid="ticketing" if default else f"ticketing-{job}",
        title="Ticketing" if default else f"Ticketing ({job})",
        job=job,
        named=_NAMED.replace('"', r"\""),
        nodes=nodes,
        majority=majority,
        full_redundancy=nodes - majority,
        some_redundancy=min(1, nodes - majority),
    )
