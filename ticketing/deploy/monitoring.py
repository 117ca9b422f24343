"""A Prometheus scrape job, alert rules and a Grafana dashboard."""

from __future__ import annotations

import json
import re

from ticketing.deploy.cluster import ClusterDirectory
from ticketing.deploy.files import Files, render
from ticketing.inputs.client_file import ConnectionFlags, find_admin
from ticketing.inputs.problems import config_error


def monitoring_files(cluster: ClusterDirectory, job: str) -> Files:
    """Return the files, with the credentials that a scrape needs. `job` is the Prometheus job name."""
    if not re.fullmatch(r"[A-Za-z0-9_-]{1,30}", job):
        raise config_error("must be 1 to 30 letters, digits, hyphens or underscores", key="--job")
    files = {name: render(name, job=job) for name in ("ticketing.rules.yml", "grafana-dashboard.json")}
    scrape = render("prometheus.yml", job=job, targets=json.dumps([spec.admin for spec in cluster.specs]))
    settings = [node.settings for node in cluster.nodes.values()]
    if settings[0].tls is not None:
        files["ca.pem"] = settings[0].tls.ca.read_text(encoding="utf-8", errors="replace")
        scrape += "    scheme: https\n    tls_config: {ca_file: ca.pem}\n"
    if not all(node.metrics_open for node in settings):
        files["admin-token"] = find_admin(ConnectionFlags(config=str(cluster.path)), {}, cluster.path).token
        scrape += "    authorization: {credentials_file: admin-token}\n"
    return {"prometheus.yml": scrape} | files
