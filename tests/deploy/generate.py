"""Creates cluster directories and runs `ticketing deploy` on them."""

import time

import yaml
from typer.testing import CliRunner

from ticketing.cli.commands.deploy import app
from ticketing.operate.config.directory.create import plan_cluster, write_cluster


def pod_hosts(count=3, suffix="ticketing.default.svc.cluster.local"):
    return tuple(f"node-{number + 1}.{suffix}" for number in range(count))


def init(parent, hosts):
    directory = parent / "ticketing-cluster"
    write_cluster(plan_cluster(nodes=len(hosts), hosts=hosts, now_ms=int(time.time() * 1000)), directory)
    return directory


def deploy(directory, target, *options):
    """Run the command in this process and return its output directory."""
    result = _invoke(directory, target, *options)
    assert result.return_value == 0, result.output
    return directory / "deploy" / target


def refusal(directory, target, *options):
    """Run a command that must fail with a usage error, and return what it printed."""
    result = _invoke(directory, target, *options)
    assert result.return_value == 2, result.output
    return result.output


def _invoke(directory, target, *options):
    words = [target, "--dir", str(directory), *options]
    return CliRunner().invoke(app, words, catch_exceptions=False, standalone_mode=False)


def manifests(directory):
    """Run `deploy kubernetes`. Secrets are keyed by name, and the other objects by kind."""
    out = deploy(directory, "kubernetes", "--image", "ticketing:test", "--force", "--files-only")
    objects = [item for path in out.glob("*.yaml") for item in yaml.safe_load_all(path.read_text())]
    return {item["metadata"]["name"] if item["kind"] == "Secret" else item["kind"]: item for item in objects}
