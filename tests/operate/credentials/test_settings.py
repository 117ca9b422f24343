"""`config set` and `config unset` change every node's file or none."""

import msgspec
import pytest

from tests.operate.credentials.hosts import INTERRUPTED, NODES
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.config.load import load_node
from ticketing.operate.deploy.kubernetes import CHART_VALUES
from ticketing.operate.deploy.kubernetes.release import Release, Settings
from ticketing.operate.settings import change_setting


@pytest.fixture
def hosts(make_hosts):
    hosts = make_hosts("ssh")
    hosts.run("config push")
    return hosts


def on_hosts(hosts):
    return [load_node(hosts.directories[name]).model for name in NODES]


def comments(hosts):
    return [
        line for line in (hosts.root / "node-1/node.toml").read_text().splitlines() if line.startswith("#")
    ]


def test_a_setting_reaches_every_host_and_can_be_removed(hosts):
    before = comments(hosts)
    result = hosts.run("config set limits.keys 500")
    assert (result["value"], result["restart_needed"], result["undelivered"]) == (500, list(NODES), [])
    assert [model.limits.keys for model in on_hosts(hosts)] == [500] * 3
    assert comments(hosts) == before
    del hosts.running["node-2"]
    hosts.load("node-2")
    assert hosts.run("config set limits.keys 500")["restart_needed"] == ["node-1", "node-3"]
    result = hosts.run("config unset limits.keys")
    assert result["restart_needed"] == ["node-2"]
    assert {model.limits.keys for model in on_hosts(hosts)} == {result["value"]} != {500}


@pytest.mark.parametrize(
    ("key", "text", "value", "restart"),
    [
        ("cluster.name", "2026", "2026", False),
        ("node.refuse_legacy_clients", "True", True, False),
        ("node.resume_within_s", "10m", 600, True),
        ("history.max_mib", "2_048", 2048, True),
    ],
)
def test_a_value_gets_the_type_of_its_key(hosts, key, text, value, restart):
    result = hosts.run(f"config set {key} {text} --yes")
    assert (result["value"], bool(result["restart_needed"])) == (value, restart)


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        ("set limits.keys 0", "must be from 1 to"),
        ("set limits.keys many", "must be a whole number"),
        ("set node.rejoin yes", "must be true or false"),
        ("set raft.heartbeat_ms 60000", "leader_lease_ms"),
        ("set waiters_per_key 5", "did you mean limits.waiters_per_key?"),
        ("unset limits.kees", "did you mean limits.keys?"),
        ("set node.place node-1", "belongs to one node"),
        ("unset secrets.admin_token", "token rotate"),
        ("unset cluster.nodes", "node list"),
    ],
)
def test_a_mistake_changes_no_file(hosts, words, reason):
    hosts.refuses(f"config {words}", 2)
    assert reason in hosts.output


def test_a_host_that_is_down_or_has_another_file_prevents_the_change(hosts):
    hosts.ssh_down.add("c.example")
    hosts.refuses("config set limits.keys 500", 1)
    hosts.ssh_down.clear()
    with (hosts.directories["node-3"] / "node.toml").open("a") as file:
        file.write("# edited on the host\n")
    hosts.refuses("config set limits.keys 500", 9)


def test_an_interrupted_change_is_completed_by_repeating_it(hosts):
    for step in range(100):
        hosts.run(f"config set limits.keys {500 + step}", None, kill_after=step)
        if hosts.code != INTERRUPTED:
            break
        hosts.run(f"config set limits.keys {500 + step}")
        assert [model.limits.keys for model in on_hosts(hosts)] == [500 + step] * 3
    assert (hosts.code, step > 5) == (0, True)


def test_a_node_directory_stands_for_its_cluster_unless_it_is_alone(hosts):
    hosts.run(f"config set limits.keys 500 --config {hosts.root / 'node-2'}")
    assert [model.limits.keys for model in on_hosts(hosts)] == [500] * 3
    hosts.refuses(f"config set limits.keys 600 --config {hosts.directories['node-2']}", 2)
    assert "lacks the files of node-1, node-3" in hosts.output


def test_hosts_without_ssh_are_named(make_hosts):
    hosts = make_hosts("manual")
    for option, code in (("", 9), ("--files-only", 0)):
        assert hosts.run(f"config set limits.keys 500 {option}", code)["undelivered"] == list(NODES)


@pytest.mark.parametrize("words", ["history.enabled false", "history.max_mib 1", "history.max_age_hours 1"])
def test_a_change_that_deletes_history_asks_first(hosts, words):
    hosts.refuses(f"config set {words}", 2)
    assert "for good" in hosts.output
    hosts.run(f"config set {words} --yes")
    hosts.run(f"config unset {words.split()[0]}")


def test_local_nodes_that_have_never_run_have_no_history_to_ask_about(make_hosts):
    hosts = make_hosts("local")
    hosts.running.clear()
    hosts.run("config set history.enabled false")


@pytest.mark.parametrize("key", ["limits.keys", "history.max_mib", "cluster.delta_ms"])
def test_unset_restores_the_file(hosts, key):
    before = (hosts.root / "node-1/node.toml").read_text()
    hosts.run(f"config set {key} 700 --yes")
    hosts.run(f"config unset {key} --yes")
    assert (hosts.root / "node-1/node.toml").read_text() == before


@pytest.mark.parametrize(
    ("key", "command"),
    [
        ("limits.keys", "node restart --rolling --supervised"),
        ("cluster.delta_ms", "node stop --all --no-resume"),
    ],
)
def test_the_next_step_is_a_command(hosts, key, command):
    (step,) = change_setting(ClusterDirectory(hosts.root), key, "700", files_only=False, yes=True).next_steps
    assert step.command.words == command


def test_a_push_advises_no_restart_that_cannot_apply_the_setting(hosts):
    hosts.run("config set cluster.delta_ms 700 --yes")
    hosts.run("config push")
    assert ("--no-resume" in hosts.output, "node restart" in hosts.output) == (True, False)


def test_stopped_local_nodes_need_nothing_more(make_hosts):
    hosts = make_hosts("local")
    hosts.running.clear()
    result = hosts.run("config set limits.keys 500")
    assert (result["restart_needed"], result["undelivered"]) == ([], [])
    assert "warning" not in hosts.output


@pytest.mark.parametrize("runs_here", [True, False])
def test_a_local_node_that_runs_from_a_copy_is_named(make_hosts, monkeypatch, runs_here):
    hosts = make_hosts("local")
    monkeypatch.setattr("ticketing.operate.credentials.delivery.is_running", lambda _: runs_here)
    result = hosts.run("config set limits.keys 500", 0 if runs_here else 9)
    assert (result["restart_needed"], result["undelivered"]) == (
        list(NODES),
        [] if runs_here else list(NODES),
    )


def test_the_chart_keeps_its_settings(hosts, monkeypatch):
    release = Release(
        "a-ticketing", "locks", "", 3, Settings(), False, False, False, [], False, helm_name="a"
    )
    monkeypatch.setenv(CHART_VALUES, msgspec.json.encode(release).decode())
    hosts.refuses("config set limits.keys 500", 2)
    assert "`helm --namespace locks upgrade a CHART " in hosts.output
    assert "--set settings.limits.keys=500" in hosts.output


@pytest.mark.parametrize(
    ("words", "costs"),
    [
        (f"cluster.first_token {18_000_000_000 << 20}", ["can discard all locks", "can never be lowered"]),
        ("node.stop_wait_s 120", ["allow 155 s"]),
        ("node.resume_within_s 0", ["discards all locks"]),
        ("history.enabled false", ["deletes its history"]),
        ("history.max_mib 1", ["deletes the history"]),
        ("raft.election_timeout_max_ms 8000", ["can now take 8 s"]),
        ("raft.election_timeout_max_ms 2000", []),
        ("cluster.first_token 5", ["can discard all locks", "can never be lowered"]),
        ("node.stop_wait_s 5", []),
    ],
)
def test_a_costly_change_warns_and_names_the_way_back(hosts, words, costs):
    key, text = words.split()
    warnings = change_setting(ClusterDirectory(hosts.root), key, text, files_only=False, yes=True).warnings
    for cost, warning in zip(costs, map(str, warnings), strict=True):
        assert (cost in warning, f"config unset {key}" in warning) == (True, True)


@pytest.mark.parametrize("mark", [b"", b"\xef\xbb\xbf"], ids=["plain", "BOM"])
@pytest.mark.parametrize(
    ("end", "count"), [(b"\r\n", -1), (b"\r", -1), (b"\r\n", 5)], ids=["CRLF", "CR", "mixed"]
)
def test_each_spelling_that_a_node_reads_can_be_edited(make_hosts, mark, end, count):
    hosts = make_hosts("local")
    for command in ("config set limits.keys 500", "token add", "config unset limits.keys"):
        for file in hosts.root.glob("**/*.toml"):
            file.write_bytes(mark + file.read_text("utf-8-sig").encode().replace(b"\n", end, count))
        before = on_hosts(hosts)
        hosts.run(command)
        content = (hosts.root / "node-1/node.toml").read_bytes()
        assert (on_hosts(hosts) != before, content.count(b"revision_digest")) == (True, 1)
        assert (end, count) != (b"\r\n", -1) or content.count(b"\n") == content.count(b"\r\n")
