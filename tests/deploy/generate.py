"""Creates cluster directories and runs `ticketing deploy` on them."""

import time

from typer.testing import CliRunner

from ticketing.cli.commands.deploy import app
from ticketing.config.directory.create import plan_cluster, write_cluster


def pod_hosts(count=3, suffix="ticketing.default.svc.cluster.local"):
    return tuple(f"node-{number + 1}.{suffix}" for number in range(count))


def init(parent, hosts):
    directory = parent / "ticketing-cluster"
    write_cluster(plan_cluster(nodes=len(hosts), hosts=hosts, now_ms=int(time.time() * 1000)), directory)
    return directory


def deploy(directory, target, *options):
    """Run the command in this process and return its output directory."""
    result = CliRunner().invoke(app, [target, "--dir", str(directory), *options], catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return directory / "deploy" / target
