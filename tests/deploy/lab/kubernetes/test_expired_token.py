"""kubernetes.md: a rollout's wait outlives the token of the waiting pod."""

import base64
import json
import time

from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, utils

from tests.deploy.lab.kubernetes.lab import FOLDER
from tests.deploy.lab.machines import wait_for
from ticketing.operate.kubernetes.pre_stop import FUTILE_S

POD = "ticketing-node-3"
SCRIPT = """
from ticketing.operate.deploy.kubernetes import api
try:
    print(api.get("/version")["major"])
except api.TokenExpiredError:
    print("expired")
"""
ASK = f"kubectl exec {POD} -- python -c '{SCRIPT}'"


def encoded(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def reissue_token(operator, *, expires_in_s):
    """Sign the pod's token again with the lab's key, because a real one lasts at least an hour."""
    worker = operator.machines[operator.workers()[POD]]
    volumes = f"/var/lib/kubelet/pods/{operator.pod_ids()[POD]}/volumes/kubernetes.io~projected"
    file = worker.check(f"realpath {volumes}/kube-api-access-*/token").strip()
    header, claims, _ = worker.check(f"cat {file}", quiet=True).split(".")
    claims = json.loads(base64.urlsafe_b64decode(claims + "==")) | {"exp": int(time.time()) + expires_in_s}
    signed = f"{header}.{encoded(json.dumps(claims).encode())}"
    key = serialization.load_pem_private_key((FOLDER / "shared/api.key").read_bytes(), None)
    numbers = utils.decode_dss_signature(key.sign(signed.encode(), ec.ECDSA(hashes.SHA256())))
    token = f"{signed}.{encoded(b''.join(number.to_bytes(32) for number in numbers))}"
    # The hook reads the file every second, and must not find it empty.
    worker.check(
        f"cp -p {file} {file}.new && printf {token} > {file}.new && mv {file}.new {file}", quiet=True
    )


def test_rollout_waits_for_a_missing_node_after_the_token_has_expired_and_then_goes_on(operator):
    operator.pod = "ticketing-node-2"
    with operator.client():
        # Without the admin pod, nothing repairs node-1 before the rollout reaches it.
        operator.shell("kubectl scale deploy/ticketing-admin --replicas 0")
        operator.shell("kubectl set image pod/ticketing-node-1 ticketing=registry.example/ticketing:broken")
        operator.wait_for(lambda status: status["redundancy"] == 0, "node-1 is down")
        operator.shell("kubectl rollout restart statefulset/ticketing-node")
        operator.wait_for_hook(POD)
        uid = operator.pod_ids()[POD]

        reissue_token(operator, expires_in_s=3600)
        assert operator.shell(ASK) == "1\n"  # So the refusal below is for the time, not for the signature.
        reissue_token(operator, expires_in_s=-120)
        assert operator.shell(ASK) == "expired\n"
        time.sleep(3 * FUTILE_S + 10)
        assert operator.pod_ids()[POD] == uid
        assert operator.shell(ASK) == "expired\n"
        operator.shell(f"kubectl exec {POD} -- ticketing run probe --wait 20 -- true")

        operator.shell("kubectl set image pod/ticketing-node-1 ticketing=registry.example/ticketing:1")
        wait_for(lambda: operator.pod_ids().get(POD, uid) != uid, "the hook ends before its deadline", 240)
        operator.shell("kubectl scale deploy/ticketing-admin --replicas 1")
        operator.wait_for_rollout()
    assert operator.healthy()["redundancy"] == 1
