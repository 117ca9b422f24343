"""`config set` warns of what a change will cost, and gives the way back. The nodes are stopped."""

import pytest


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
