"""Follows the Kubernetes pages in a namespace of its own, and runs the client there as a pod."""

import base64
import contextlib
import fcntl
import json
import secrets
import shlex
import time

import yaml

from tests.deploy.lab.kubernetes.images import REPOSITORY
from tests.deploy.lab.kubernetes.lab import FOLDER, WORKERS
from tests.deploy.lab.machines import wait_for
from tests.deploy.lab.operator import CLIENT, Operator
from tests.support.runbook import code_blocks

CHART = "~/ticketing/ticketing/deploy/chart"
SMALL = "--set resources.requests.cpu=100m"
"""Lets several releases share the workers, each of which has only the real machine's processors."""
CHANGE = f"helm upgrade ticketing {CHART} --reset-then-reuse-values"
IN_ADMIN_POD = "kubectl exec deploy/ticketing-admin -- "
ADMIN = f"{IN_ADMIN_POD}ticketing"
MANIFESTS = "kubernetes/manifests"

_ENTER = """
mkdir -p ~/.kube
ln -s /srv/checkout ~/ticketing
cp /root/.kube/config ~/.kube
kubectl config set-context --current --namespace {namespace}
kubectl create namespace {namespace}
kubectl label namespace {namespace} pod-security.kubernetes.io/enforce=restricted
"""
_LEAVE = """
kubectl delete namespace {namespace} --wait=false
kubectl delete statefulsets,deployments --all --wait=false
kubectl delete pods --all --force --grace-period=0
rm -r ~
"""


class KubernetesOperator(Operator):
    """Has a home directory on the machine `ops`, with a checkout and a kubeconfig that selects the namespace."""

    within_s = 420
    pod = "ticketing-node-1"
    """The pod in which the test runs its own `ticketing` commands."""
    client_image = "1"
    """The tag of the image that runs the client."""
    at_directory = IN_ADMIN_POD
    """Precedes a command that needs the cluster directory."""
    undo_scale = f"{CHANGE} --force-conflicts --wait"
    """A second `kubectl scale` would keep the number of pods as kubectl's field, which Helm then refuses to change."""

    def __init__(self, lab, turn):
        super().__init__(lab.hosts)
        self.lab, self._turn, self._teams = lab, turn, ()
        self.namespace = f"test-{secrets.token_hex(3)}"
        self._directory = self.home = f"/root/{self.namespace}"
        # The workers already have the images, and there is no registry.
        self._settings = [f"export HOME={self.home}", "docker() { true; }"]
        self.machine.path(self.home).mkdir()

    @property
    def ticketing(self):
        return f"kubectl exec {self.pod} -- ticketing"

    @property
    def manager(self):
        return f"{self.at_directory}ticketing"

    @property
    def manager_python(self):
        return f"{self.at_directory}/opt/ticketing/bin/python"

    def try_shell(self, command, **options):
        command = command.replace(".default.svc.", f".{self.namespace}.svc.")
        return super().try_shell(command, before="; ".join(self._settings), **options)

    def shell(self, command):
        """An `export` lasts, like a `cd`."""
        if command.startswith("export "):
            self._settings = list(dict.fromkeys([*self._settings, command]))
            return ""
        return super().shell(command)

    def wait_until_alone(self):
        """Wait until no other test has a namespace, and keep them out. Do this before harming a worker."""
        fcntl.flock(self._turn, fcntl.LOCK_EX)

    def install_chart(self):
        self.follow("kubernetes", "Install", {"helm install": f"helm install {SMALL}"})

    def get(self, what):
        """Return what `kubectl get` finds."""
        done = self.try_shell(f"kubectl get {what} --output json", quiet=True)
        assert done.returncode == 0, done
        return json.loads(done.stdout)

    def secret_file(self, secret, key):
        """Return a file of one of the chart's Secrets."""
        return base64.b64decode(self.get(f"secret ticketing-{secret}")["data"][key])

    def pods(self):
        """Return the pods of the cluster's nodes by name."""
        prefix, pods = self.pod.rstrip("12345"), self.get("pods")["items"]
        return {name: pod for pod in pods if (name := pod["metadata"]["name"]).startswith(prefix)}

    def pod_ids(self):
        return {name: pod["metadata"]["uid"] for name, pod in self.pods().items()}

    def workers(self):
        return {name: pod["spec"].get("nodeName") for name, pod in self.pods().items()}

    def images(self):
        """Return the tags of the images that the nodes' pods have."""
        return {pod["spec"]["containers"][0]["image"].rpartition(":")[2] for pod in self.pods().values()}

    def wait_for_pods(self, count=3):
        """Wait until exactly this many nodes' pods exist, and all of them are ready."""

        def settled():
            pods = self.pods().values()
            return len(pods) == count and all(map(is_ready, pods))

        wait_for(settled, f"{count} pods are ready", 300)

    def wait_for_log(self, text):
        def log():
            return self.try_shell("kubectl logs deploy/ticketing-admin", quiet=True).stdout

        wait_for(lambda: text in log(), f"the admin pod logs {text!r}")
        print(log())

    def wait_for_rollout(self):
        self.shell("kubectl rollout status statefulset/ticketing-node")
        self.wait_for_pods()

    def assert_rollout_waits(self, pod):
        """The deleted pod's node must outlast `stop_wait_s`, and the cluster must take new clients meanwhile."""
        self.wait_for_log(f"Waiting for {pod} to stop")
        time.sleep(15)
        assert "deletionTimestamp" in self.pods()[pod]["metadata"]
        self.shell(f"kubectl exec {pod} -- ticketing run probe --wait 20 -- true")

    def wait_for_hook(self, pod):
        """Wait until the pre-stop hook has told the pod's node that it holds up a rollout."""
        log = f"kubectl logs {pod}"
        wait_for(lambda: "/v1/stop-notice" in self.try_shell(log, quiet=True).stdout, f"{pod} waits", 240)

    @contextlib.contextmanager
    def pausing(self, pod):
        """The block must end the wait of a pod beside a missing node. A lock must survive the pause."""
        self.wait_for_hook(pod)
        uid, token = self.pod_ids()[pod], self.run("acquire pause --wait 30 --lease 250")["token"]
        yield
        wait_for(lambda: self.pod_ids().get(pod, uid) != uid, f"{pod} is replaced", 180)
        self.wait_for(lambda status: status["served"], "two nodes serve")
        self.run(f"release pause {token}")

    def beside_node(self, pod, command):
        """Run a command on a pod's worker, with the node's process id in `$node`."""
        found = self.pods()[pod]
        container = found["status"]["containerStatuses"][0]["containerID"].rpartition("/")[2]
        worker = self.machines[found["spec"]["nodeName"]]
        rows = map(str.split, worker.check("ctr --namespace k8s.io tasks list", quiet=True).splitlines())
        (pid,) = (row[1] for row in rows if row[0] == container)
        worker.check(f"node={pid}; {command}")

    def node_ids(self):
        return [node["node_id"] for node in self.healthy()["nodes"]]

    def assert_waits_for_old_leases(self, key):
        """A new domain must not grant a key whose lease in the previous one may still run."""

        def state():
            done = self.try_shell(f"{self.ticketing} status -o json", quiet=True)
            found = json.loads(done.stdout or "{}").get("diagnosis", {}).get("state")
            return found in ("serving", "waiting_for_leases") and found

        assert wait_for(state, "the nodes form a domain", 180) == "waiting_for_leases"
        assert self.try_shell(f"{self.ticketing} acquire {key} --wait 5").returncode != 0
        assert state() == "waiting_for_leases"

    def application(self):
        """Return the page's example of an application's pod."""
        (text,) = code_blocks("kubernetes", "Connect an application", "yaml")
        return yaml.safe_load(text)

    def create(self, item):
        self.machine.write({f"{self.home}/item.json": json.dumps(item)})
        self.shell("kubectl create --validate=false --filename ~/item.json")

    def beside_directory(self, script):
        return self.shell(f"{self.at_directory}sh -ec {shlex.quote(script)}")

    def replace_compromised_node(self):
        self.shell(f"{self.manager} node list")
        self.shell(f"{self.manager} node replace --node 2 --yes --no-wait")
        self.shell(f"kubectl delete pod {self._stateful_set}-2")
        self.shell(f"{self.manager} node replace --node 2")
        self.wait_for_pods()

    @contextlib.contextmanager
    def without_third_node(self):
        self.shell(f"kubectl scale statefulset/{self._stateful_set} --replicas 2")
        self.wait_for_pods(2)
        yield
        self.shell(self.undo_scale)
        self.wait_for_pods()

    @property
    def _stateful_set(self):
        return self.pod.rpartition("-")[0]

    def signal_client(self, name):
        self.shell(f"kubectl exec client -- sh -c 'kill -s {name} 1'")

    def hand_out(self):
        """Copy the teams' tokens, and wait for the client's mounts. The pages allow two minutes for that."""
        self._copy_team_secrets()
        for secret, folder in self._client_mounts().items():
            data = self.get(f"secret {secret}")["data"]
            wanted = b"".join(map(base64.b64decode, data.values())).decode()
            read = "kubectl exec client -- cat " + " ".join(f"{folder}/{file}" for file in data)
            wait_for(
                lambda read=read, wanted=wanted: self.try_shell(read, quiet=True).stdout == wanted,
                f"the client has the new Secret {secret}",
                step_s=2,
            )

    def _copy_team_secrets(self):
        """Each copy has its team's name, because it stays in this namespace."""
        (block,) = code_blocks("kubernetes/credentials", "Give a team its own token", "sh")
        copy = block.partition("\n")[2].replace("ticketing-client --namespace billing", "billing")
        for team in self._teams:
            self.shell(copy.replace(IN_ADMIN_POD, self.at_directory).replace("billing", team))

    def _client_mounts(self):
        return {"ticketing-client": "/etc/ticketing", **{team: f"/etc/{team}" for team in self._teams}}

    def _start_client(self, teams):
        self._teams, pod = teams, self.application()
        self._copy_team_secrets()
        for team in teams:
            pod["spec"]["volumes"].append(
                {"name": team, "secret": {"secretName": team, "defaultMode": 0o440}}
            )
            pod["spec"]["containers"][0]["volumeMounts"].append({"name": team, "mountPath": f"/etc/{team}"})
        pod["metadata"]["name"] = "client"
        pod["spec"]["containers"][0]["image"] = f"{REPOSITORY}:{self.client_image}"
        pod["spec"]["containers"][0]["command"] = [
            "python",
            "-c",
            CLIENT.read_text(),
            *(f"{folder}/client.toml" for folder in self._client_mounts().values()),
        ]
        # Without a request, a busy worker would starve the client until it loses its lock.
        pod["spec"]["containers"][0]["resources"] = {"requests": {"cpu": "100m"}}
        # The tests harm only workers that run a node.
        pod["spec"]["nodeName"] = min(set(WORKERS) - set(self.workers().values()), default=WORKERS[0])
        self.shell("kubectl delete pod client --ignore-not-found --now")
        self.create(pod)
        self.shell("kubectl wait --for condition=Ready --timeout 120s pod/client")

    def _client_log(self):
        done = self.try_shell("kubectl logs client", quiet=True)
        assert done.returncode == 0, done
        return done.stdout

    def _stop_client(self):
        self.try_shell("kubectl exec client -- sh -c 'kill 1'")
        wait_for(lambda: self.get("pod client")["status"]["phase"] != "Running", "the client exits")

    def describe(self):
        """Print what a failure report needs."""
        self.try_shell("kubectl get pods,pdb --output wide", within_s=30)
        self.try_shell("kubectl events --types Warning", within_s=30)
        for pod in self.get("pods")["items"]:
            self.try_shell(
                f"kubectl logs --all-containers --tail 15 {pod['metadata']['name']} 2>&1 | cat", within_s=30
            )


class ManifestOperator(KubernetesOperator):
    """Has the cluster directory in the home directory, and installs the manifests of `deploy kubernetes`."""

    pod = "node-1"
    at_directory = ""
    undo_scale = "kubectl scale statefulset/node --replicas 3"


def is_ready(pod):
    conditions = {each["type"]: each["status"] for each in pod["status"].get("conditions", ())}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


@contextlib.contextmanager
def own_namespace(lab, kind=KubernetesOperator):
    """Yield the operator of a new namespace that enforces the `restricted` Pod Security level."""
    with FOLDER.with_suffix(".room").open("w") as room, FOLDER.with_suffix(".turn").open("w") as turn:
        if kind is ManifestOperator:
            # These nodes request a whole processor each, so two such clusters do not fit on the workers.
            fcntl.flock(room, fcntl.LOCK_EX)
        fcntl.flock(turn, fcntl.LOCK_SH)
        lab.add_volumes()
        operator = kind(lab, turn)
        operator.shell(_ENTER.format(namespace=operator.namespace))
        try:
            yield operator
        except BaseException:
            operator.describe()
            raise
        finally:
            operator.shell(_LEAVE.format(namespace=operator.namespace))
