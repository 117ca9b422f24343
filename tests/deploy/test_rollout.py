"""rollout.sh against a scripted kubectl. `rollout_check` runs it against a real control plane."""

import os
import subprocess

import pytest

from tests.deploy.containers import write_script
from tests.deploy.generate import deploy, init, pod_hosts

# Marker files hold the state: new-POD, down-POD, bad-image and api-error.
KUBECTL = """
shift 2
pod=${2#pod/}
case "$*" in
    *eneration*) echo 2 ;;
    *updateRevision*) echo new ;;
    *revision-hash*) [ -e new-$pod ] && echo new || echo old ;;
    *state.running*) [ -e api-error ] && exit 1; [ -e down-$pod ] || echo running ;;
    *Ready*) [ -e down-$pod ] || echo True ;;
    exec*) ! ls down-* ;;
    delete*) echo $3 >> deleted; touch new-$3; rm -f down-$3; [ ! -e bad-image ] || touch down-$3 ;;
    *) exit 64 ;;
esac
"""


@pytest.mark.parametrize(
    ("state", "deleted", "status"),
    [
        ("", "node-1 node-2 node-3", 0),
        ("new-node-1", "node-2 node-3", 0),
        ("new-node-1 new-node-2 new-node-3", "", 0),
        ("down-node-3", "node-3 node-1 node-2", 0),
        ("down-node-3 new-node-3", "", 1),
        ("down-node-3 api-error", "", 1),
        ("bad-image", "node-1", 1),
    ],
)
def test_rollout_never_stops_a_second_node(tmp_path, state, deleted, status):
    out = deploy(init(tmp_path, pod_hosts()), "kubernetes", "--image", "ticketing:test")
    write_script(tmp_path / "kubectl", KUBECTL)
    for marker in ("deleted", *state.split()):
        (tmp_path / marker).touch()
    env = {"PATH": f"{tmp_path}:{os.defpath}", "TIMEOUT": "0"}
    result = subprocess.run([out / "rollout.sh"], cwd=tmp_path, env=env, timeout=30, check=False)
    assert ((tmp_path / "deleted").read_text().split(), result.returncode) == (deleted.split(), status)
