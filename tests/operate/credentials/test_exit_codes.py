"""Exit codes and JSON keys of the configuration and credential commands."""

from tests.cli.scenarios import Scenarios
from tests.operate.credentials.hosts import Hosts
from ticketing.operate.diagnostics.port_probe import Probe

scenario = Scenarios(
    {
        "init": {"admin_config", "config", "folder", "nodes", "permit", "tls"},
        "config check": {"files", "ok"},
        "config show": {"values"},
        "node replace": {"place", "state"},
        "doctor": {"findings", "ok"},
        "config push": {"dry_run", "nodes"},
        "config pull": {"files", "skipped"},
        "token rotate": {"kind", "state", "fingerprint", "file"},
        "cert rotate": {"kind", "state", "fingerprint", "file"},
        "token list": {"kind", "tokens"},
        "token add": {"changed", "client_config", "fingerprint", "kind", "nodes"},
        "token use": {"client_config", "fingerprint"},
        "token remove": {"changed", "fingerprints", "kind", "nodes"},
        "cert show": {"certificates"},
        "cert renew": {"renewed"},
        "cert add-ca": {"authority", "changed", "nodes"},
        "cert use-ca": {"authority", "renewed"},
        "cert remove-ca": {"authorities", "changed", "nodes"},
    }
)


def register(command, code, arguments="", *earlier, mode="local", reload_fails=False):
    """Add a scenario that runs `command` on a simulated cluster, after the `earlier` commands."""

    @scenario(command, code)
    def _(s):
        hosts, result = Hosts(s.folder, s.patch, mode), {}
        for line in earlier:
            result = hosts.run(line)
        if reload_fails:
            hosts.reload_fails.add("node-2")
        return arguments.format_map(result).split()


register("init", 0, "--dir fresh")
register("init", 2, "--nodes 4")
register("config check", 0, "ticketing-cluster")
register("config check", 2, "nowhere")
register("config show", 0)
register("config show", 2, "nowhere")
register("config push", 0, mode="ssh")
register("config push", 0)
register("config push", 2, mode="manual")
register("config push", 9, mode="ssh", reload_fails=True)
register("config pull", 0, "--yes", mode="ssh")
register("config pull", 2)
register("node replace", 0, "--node 2 --yes")
register("node replace", 1, "--node 2 --undo")
register("node replace", 2, "--node 7")
scenario.needs_admin_api("node replace", "--node", "2", "--yes")
register("doctor", 2, "--config nowhere")
register("token list", 0, "--config ticketing-cluster/client.toml")
register("token list", 2, "--dir nowhere")
register("token use", 0, "{fingerprint}", "token add")
register("token use", 9, "{fingerprint}", "token add --files-only", mode="manual")
register("token remove", 10, "--old --yes")
register("cert show", 0)
register("cert show", 9, "--check --days 9999")
register("cert remove-ca", 10, "--yes")
for name, failure, *steps in (
    ("token add", 1),
    ("token remove", 1, "--old --yes", "token add"),
    ("token rotate", 9),
    ("cert renew", 1),
    ("cert rotate", 9),
    ("cert add-ca", 1),
    ("cert use-ca", 1, "--yes", "cert add-ca"),
    ("cert remove-ca", 1, "--yes", "cert add-ca", "cert use-ca --yes"),
):
    register(name, 0, *steps)
    register(name, failure, *steps, reload_fails=True)


@scenario("doctor", 0)
def _(s):
    s.patch.setattr("ticketing.operate.diagnostics.checks.probe", lambda *_: Probe("accepted"))
    return []


@scenario("doctor", 9)
def _(s):
    s.patch.setattr("ticketing.operate.diagnostics.checks.probe", lambda *_: Probe("auth_failed"))
    return []


test_exit_code = scenario.as_test()
