"""`config set` warns of what a change will cost, gives the way back, and asks before a loss."""

import io

import pytest

from ticketing.server.shell.state_dir import StateLock


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize(
    ("key", "value", "cost"),
    [
        ("history.max_mib", "16", "deletes the history beyond the new limit"),
        ("history.max_age_hours", "1", "deletes the history beyond the new limit"),
        ("history.enabled", "false", "deletes its history of grants"),
        ("node.resume_within_s", "0", "neither save nor resume"),
        ("node.resume_within_s", "5", "more than 5 s after their stop"),
        ("node.stop_wait_s", "100", "a supervisor must now allow"),
        ("cluster.delta_ms", "700", "can discard all locks"),
        ("clock.chronyc", "/no/such/chronyc", "cannot find the program"),
    ],
)
def test_a_costly_change_warns_once(cluster, run_cli, key, value, cost):
    for changes in (True, False):
        code, _, err = run_cli("config", "set", key, value, "--config", str(cluster.path))
        assert (code, cost in err, "to go back" in err) == (0, changes, changes), err


@pytest.fixture
def change(cluster, run_cli, monkeypatch):
    """Return whether a change asked. One that asks must change nothing, and is then repeated with --yes."""
    monkeypatch.setattr("sys.stdin", io.StringIO())

    def run(*words):
        words, file = ("config", *words, "--config", str(cluster.path)), cluster.path / "node-1/node.toml"
        before = file.read_text()
        code, _, err = run_cli(*words)
        if asked := "add --yes to confirm" in err:
            assert (code, file.read_text()) == (2, before)
            code, _, err = run_cli(*words, "--yes")
        assert code == 0, err
        return asked

    return run


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize(
    ("key", "value", "asks_to_set", "asks_to_unset"),
    [
        ("cluster.recover_with", "majority", True, True),
        ("cluster.delta_ms", "700", True, True),
        ("cluster.first_token", "7", True, False),
        ("node.resume_within_s", "0", True, False),
        ("node.resume_within_s", "9000", False, True),
        ("history.enabled", "false", True, False),
        ("limits.keys", "7", False, False),
    ],
)
def test_a_loss_needs_confirmation_once_a_node_has_run(
    cluster, change, key, value, asks_to_set, asks_to_unset
):
    change("set", "cluster.auto_recover", "true")
    assert not change("set", key, value)
    assert not change("unset", key)
    StateLock(cluster.path / "node-1/state").release()
    assert (change("set", key, value), change("set", key, value)) == (asks_to_set, False)
    assert change("unset", key) == asks_to_unset


@pytest.mark.process
def test_a_running_cluster_asks_but_not_on_the_way_back(cluster, change):
    change("set", "cluster.auto_recover", "true")
    cluster.ok("node", "start", "--all", "--detach")
    assert change("set", "cluster.recover_with", "majority")
    assert not change("unset", "cluster.recover_with")
