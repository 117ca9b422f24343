"""After any accepted `config set` and the steps that it advises, the cluster grants locks and keeps those it holds.

Locks may go only if the command asked first. A restart that meets harm stops, and prints a way back that works.

The cases come from the schema. A setting that no release has gets every trial, and the released ones get a sample.
`make test-exhaustive` runs the other trials.
"""

import bisect
import tomllib
from pathlib import Path

import msgspec
import pytest
import tomli_w

from tests.operate.settings.supervised import serving
from ticketing.common.inputs.problems import ConfigError
from ticketing.common.units import SECOND
from ticketing.operate.config.load import load_node
from ticketing.operate.config.models import ClusterTable, NodeFile, NodeTable
from ticketing.operate.config.node_settings import restoring, settings_of
from ticketing.server.node.state.initial import FIRST_TOKEN_MAX

pytestmark = pytest.mark.slow

DEFAULTS = settings_of(NodeFile(node=NodeTable(place=""), cluster=ClusterTable(nodes=())))
TYPES = {
    f"{table.name}.{field.name}": field.type
    for table in msgspec.inspect.type_info(NodeFile).fields
    for field in getattr(table.type, "fields", ())
}
# A text has no range, so each needs its values here. The last one is a mistake.
TEXTS = {
    "cluster.name": ["production", "x" * 300],
    "cluster.recover_with": ["majority", "quorum"],
    "clock.chronyc": ["/no/such/chronyc", "false"],
    "log.format": ["text", "json", "JSON"],
    "log.level": ["debug", "error", "warn"],
}
SAMPLE = [
    ("node.stop_wait_s", "lowest", "running"),
    ("node.resume_within_s", "lowest", "running"),
    ("cluster.recover_with", "majority", "stopped"),
    ("cluster.first_token", "highest", "running"),
    ("clock.chronyc", "false", "stopped"),
    ("clock.chronyc", "/no/such/chronyc", "running"),
    ("limits.keys", "lowest", "running"),
]
RELEASED = set((Path(__file__).parents[2] / "project/compatibility/released.txt").read_text().split())
LEASE_S = 60
ROLLING = ("node", "restart", "--rolling", "--supervised")


def cases():
    for key, default in DEFAULTS.items():
        if isinstance(default, str):
            choices = TEXTS[key]
        else:
            choices = ["opposite"] if isinstance(default, bool) else ["lowest", "highest", "extra digit"]
        trials = [(key, choice, state) for choice in choices for state in ("running", "stopped")]
        for trial in trials:
            kept = key not in RELEASED or trial in SAMPLE
            yield pytest.param(*trial, marks=() if kept else pytest.mark.exhaustive)


def value_of(choice, key, file):
    """Other settings can narrow the schema's range, so search for the last value that a node accepts."""
    now, data = settings_of(load_node(file).model)[key], tomllib.loads(file.read_text())
    table, name = key.split(".")

    def refused(value):
        try:
            load_node(file, text=tomli_w.dumps(data | {table: data.get(table, {}) | {name: value}}))
        except ConfigError:
            return True
        return False

    if choice in ("lowest", "highest"):
        values = range(now, TYPES[key].ge - 1, -1) if choice == "lowest" else range(now, TYPES[key].le + 1)
        return values[bisect.bisect(values, False, key=refused) - 1] if refused(values[-1]) else values[-1]
    if choice == "extra digit":
        return 10 * (now or 1_800_000_000 << 20)  # Only the first token has a default of 0.
    return not now if choice == "opposite" else choice


def apply(site, said):
    """Follow a command's advice, without taking the way back that its warnings offer."""
    code, text = site.follow("\n".join(line for line in said.splitlines() if not line.startswith("warning")))
    if code:
        assert (code, site.acquire()) == (9, "G")
        assert site.follow(text.partition("to go back")[2])[1].endswith(tuple(f"node-{n}\n" for n in "123"))


@pytest.fixture
def site(tmp_path):
    with serving(tmp_path) as site:
        assert site.acquire(b"held", LEASE_S) == "G"
        yield site


@pytest.mark.parametrize(("key", "choice", "state"), list(cases()))
def test_a_change_keeps_the_locks_and_can_be_undone(site, key, choice, state):
    file = site.root / "node-1/node.toml"
    before, value = load_node(file), value_of(choice, key, file)
    if state == "stopped":
        site.stop_all()
    code, said = site.told("config", "set", key, str(value))
    if asked := "add --yes" in said:
        code, said = site.told("config", "set", key, str(value), "--yes")
    if code:
        assert (code, load_node(file).model) == (2, before.model)
        return
    may_lose = asked and "all locks" in said
    if state == "stopped":
        election_s = load_node(file).model.raft.election_timeout_max_ms // 1000
        site.start_all(election_s)
        if election_s > LEASE_S:
            assert "loses its lock" in said
            may_lose = True
    else:
        apply(site, said)
    assert site.holds(b"held") or may_lose
    is_full = (key, value) == ("limits.keys", 1)
    # No command checks the nodes while a whole cluster starts, so a warning is all that the operator gets.
    assert site.acquire() == "G" or is_full or (state == "stopped" and "grants no locks" in said)
    if value == FIRST_TOKEN_MAX:  # The one change that has no way back at all.
        assert "no later domain can form" in said
        return

    way_back = str(restoring(key, old := settings_of(before.model)[key]))
    code, said = site.follow(way_back)
    if "add --yes" in said:  # The way back can discard locks or history too.
        assert code == 2
        assert key in ("cluster.delta_ms", "cluster.recover_with") or value > old
        code, said = site.follow(way_back.removesuffix("`") + " --yes`")
    assert code == 0
    apply(site, said)
    assert site.holds(b"held") or may_lose
    assert site.acquire() == "G"
    assert {host.started_with.fixed.get(key) for host in site.running()} == {before.settings.fixed.get(key)}
    assert len(site.running()) == 3


def test_a_restart_stops_at_the_first_harm_and_never_takes_the_last_fit_node(site):
    site.told("config", "set", "clock.chronyc", "false")
    for harmed in (1, 2, 2):
        assert (site.told(*ROLLING)[0], site.acquire()) == (9, "G")
        assert sum(bool(host.started_with.chronyc) for host in site.running()) == harmed


@pytest.mark.parametrize("flags", [(), ("--force",), ("--no-resume",)])
def test_the_way_back_is_open_on_a_halted_cluster(site, flags):
    site.told("config", "set", "clock.chronyc", "false")
    assert site.told(*ROLLING, "--force")[0] == 0
    assert (site.told("status")[0], site.told(*ROLLING)[0]) == (7, 9)
    site.told("config", "unset", "clock.chronyc")
    assert (site.told(*ROLLING, *flags)[0], site.acquire(), site.holds(b"held")) == (0, "G", True)


@pytest.mark.parametrize("reached", [0, 1, None])
def test_a_restart_ends_on_a_node_that_the_clients_reach(site, reached):
    """The clients reach the leader and one follower, or only the leader."""
    followers = [host for host in site.running() if host is not site.leader()]
    open_hosts = [site.leader(), *([] if reached is None else [followers[reached]])]

    def reconnect():
        for host in open_hosts:
            if host.node is not None and not host.clients:
                site.connect(host)

    reconnect()
    site.on_pause = reconnect
    code, said = site.told(*ROLLING)
    assert (code, site.leader(), "client port" in said) == (0, open_hosts[-1], reached is None)


def test_a_restart_does_not_wait_for_clients_that_have_left(site):
    def restart():
        began_ns = site.world.now_ns
        assert site.told(*ROLLING)[0] == 0
        return site.world.now_ns - began_ns

    without_clients_ns = restart()
    site.connect(leader := site.leader())
    assert restart() < without_clients_ns + 2 * SECOND
    assert (site.leader(), site.acquire()) == (leader, "G")


def test_a_leader_that_restarts_alone_stays_a_follower_if_its_clients_have_left(site):
    site.connect(leader := site.leader())
    code, said = site.told("node", "restart", "--node", leader.spec.name, "--supervised")
    assert (code, site.leader() is leader, "client port" in said) == (0, False, False)
