"""Exit codes and JSON keys of the configuration and credential commands."""

from __future__ import annotations

import time
from typing import Any

from tests.cli.fake_admin import error
from tests.cli.hosts import Hosts
from tests.cli.scenarios import Scenarios
from tests.cli.test_replace import Scene as Replacing
from ticketing.admin import client as admin_client
from ticketing.cli.diagnostics.port_probe import Probe

scenario = Scenarios(
    {
        "init": {"admin_config", "config", "folder", "nodes", "permit", "tls"},
        "config check": {"files", "ok"},
        "config show": {"values"},
        "node replace": {"place", "state"},
        "doctor": {"findings", "ok"},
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


def _cluster(s, **options: bool) -> Hosts:
    """A cluster's folder as `init` writes it, whose nodes run here."""
    hosts = Hosts(s.admin, s.folder / "ticketing-cluster", shared=True, **options)
    s.patch.chdir(s.folder)
    s.patch.setattr("ticketing.cli.commands.tokens.probe", lambda *_: Probe("accepted"))
    s.patch.setattr("ticketing.cli.diagnostics.reload.call", _without_tls)
    return hosts


def _without_tls(access: admin_client.AdminAccess, *words: Any, **options: Any) -> dict[str, Any]:
    return admin_client.call(access._replace(tls="off"), *words, **options)


def _nobody_answers(s) -> None:
    s.admin.statuses(None, None, None)


def _wrong_token(s) -> None:
    s.admin.tokens = {"another"}


@scenario("init", 0)
def _(s):
    return ["--dir", str(s.folder / f"fresh-{time.monotonic_ns()}")]


@scenario("init", 2)
def _(s):
    return ["--nodes", "4"]


@scenario("config check", 0)
def _(s):
    return [str(_cluster(s).folder)]


@scenario("config check", 2)
def _(s):
    (s.folder / "client.toml").write_text("adrs = []\n")
    return [str(s.folder / "client.toml")]


@scenario("config show", 0)
def _(s):
    return []


@scenario("config show", 2)
def _(s):
    return [str(s.folder / "nowhere")]


@scenario("node replace", 2)
@scenario("doctor", 2)
def _(s):
    return ["--admin-config", str(s.folder / "nowhere.toml"), "--config", str(s.folder / "nowhere.toml")]


def _replacing(s, *stages: str):
    folder = _cluster(s).folder
    s.admin.on("GET", "/livez", {"live": True})
    s.patch.chdir(folder)
    Replacing(s.admin, list(stages))
    return ["--node", "2", "--yes"]


@scenario("node replace", 0)
def _(s):
    return _replacing(s, "waiting", "catching_up")


@scenario("node replace", 1)
def _(s):
    words = _replacing(s)
    s.admin.on("POST", "/v1/members/node-2/replace", error(409, "no_replace", "node-3 is not heard from"))
    return words


@scenario("node replace", 7)
def _(s):
    words = _replacing(s)
    _nobody_answers(s)
    return words


@scenario("node replace", 8)
def _(s):
    words = _replacing(s)
    _wrong_token(s)
    return words


@scenario("doctor", 0)
def _(s):
    s.patch.setattr("ticketing.cli.diagnostics.checks.probe", lambda *_: Probe("accepted"))
    s.patch.setattr("ticketing.cli.commands.doctor.time.time_ns", lambda: 1_796_000_000_000 * 1_000_000)
    return []


@scenario("doctor", 9)
def _(s):
    s.patch.setattr("ticketing.cli.diagnostics.checks.probe", lambda *_: Probe("auth_failed"))
    return []


@scenario("token list", 0)
@scenario("token add", 0)
def _(s):
    _cluster(s)
    return []


@scenario("token add", 1)
def _(s):
    _cluster(s).refused.add("node-2")
    return []


@scenario("token list", 2)
@scenario("token add", 2)
@scenario("token remove", 2)
@scenario("cert show", 2)
@scenario("cert renew", 2)
@scenario("cert add-ca", 2)
@scenario("cert use-ca", 2)
@scenario("cert remove-ca", 2)
def _(s):
    return ["--dir", str(s.folder / "nowhere")]


@scenario("token use", 2)
def _(s):
    _cluster(s)
    return ["zz"]


def _second_token(s) -> tuple[Hosts, str]:
    from ticketing.config.credentials.secret_files import (
        fingerprint,
        read_secrets,
        with_secret,
        write_changes,
    )
    from ticketing.config.load import load_node

    hosts = _cluster(s)
    nodes = [load_node(hosts.folder / place) for place in ("node-1", "node-2", "node-3")]
    write_changes(with_secret(read_secrets(nodes, "client"), "a-second-client-token"))
    return hosts, fingerprint("a-second-client-token")


@scenario("token use", 0)
def _(s):
    return [_second_token(s)[1]]


@scenario("token use", 9)
def _(s):
    _, name = _second_token(s)
    s.patch.setattr("ticketing.cli.commands.tokens.probe", lambda *_: Probe("auth_failed"))
    return [name]


@scenario("token remove", 0)
def _(s):
    _second_token(s)
    return ["--old", "--yes"]


@scenario("token remove", 1)
def _(s):
    hosts, _name = _second_token(s)
    hosts.refused.add("node-2")
    return ["--old", "--yes"]


@scenario("token remove", 10)
def _(s):
    _cluster(s)
    return ["--old", "--yes"]


@scenario("cert show", 0)
@scenario("cert renew", 0)
@scenario("cert add-ca", 0)
def _(s):
    _cluster(s, tls=True)
    return []


@scenario("cert show", 9)
def _(s):
    _cluster(s, tls=True)
    return ["--check", "--days", "9999"]


@scenario("cert renew", 1)
@scenario("cert add-ca", 1)
def _(s):
    _cluster(s, tls=True).refused.add("node-2")
    return []


def _next_authority(s) -> Hosts:
    import datetime

    from ticketing.config.credentials.ca_files import add_next
    from ticketing.config.load import load_node

    hosts = _cluster(s, tls=True)
    places = ("node-1", "node-2", "node-3")
    nodes = [load_node(hosts.folder / place) for place in places]
    add_next(hosts.folder, nodes, datetime.datetime.now(datetime.UTC))
    for place in places:
        hosts.reload(place)
    return hosts


@scenario("cert use-ca", 0)
def _(s):
    _next_authority(s)
    return ["--yes"]


@scenario("cert use-ca", 1)
def _(s):
    _next_authority(s).refused.add("node-2")
    return ["--yes"]


@scenario("cert use-ca", 9)
def _(s):
    _next_authority(s).silent.add("node-2")
    return ["--yes"]


def _both_authorities(s) -> Hosts:
    import datetime

    from ticketing.config.credentials.ca_files import promote_next
    from ticketing.config.credentials.certificate_files import renew
    from ticketing.config.load import load_node

    hosts = _next_authority(s)
    promote_next(hosts.folder, [])
    for place in ("node-1", "node-2", "node-3"):
        renew(load_node(hosts.folder / place), hosts.folder, datetime.datetime.now(datetime.UTC))
        hosts.reload(place)
    return hosts


@scenario("cert remove-ca", 0)
def _(s):
    _both_authorities(s)
    return ["--yes"]


@scenario("cert remove-ca", 1)
def _(s):
    _both_authorities(s).refused.add("node-2")
    return ["--yes"]


@scenario("cert remove-ca", 9)
def _(s):
    _both_authorities(s).silent.add("node-2")
    return ["--yes"]


@scenario("cert remove-ca", 10)
def _(s):
    _cluster(s, tls=True)
    return ["--yes"]


test_exit_code = scenario.as_test()
