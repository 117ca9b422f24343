"""company-ca.md. Under systemd, Pebble is the ACME server, and lego is the agent on each host.

Pebble validates every challenge, so a host gets a certificate only for its own name.
"""

import json
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.deploy.lab.compose import PURE_PYTHON, compose_host
from tests.deploy.lab.machines import running_machines, wait_for
from tests.deploy.lab.operator import OPERATOR, REFUSED, UNHEALTHY, Operator
from tests.deploy.lego import lego_unit
from tests.support.certificates import make_authority
from tests.support.runbook import code_blocks, commands

PAGE, CA = "company-ca", "ca.example"
A, B, C, D, E, F, G = HOSTS = [f"{letter}.example" for letter in "abcdefg"]
PEBBLE = {
    "listenAddress": ":443",
    "managementListenAddress": ":15000",
    "certificate": "/srv/https.pem",
    "privateKey": "/srv/https.key",
    "httpPort": 80,
    "certificateValidityPeriod": 86_400,
}
FETCH_ROOT = (
    "SSL_CERT_FILE=/srv/https-ca.pem /opt/ticketing/bin/python -c"
    f' \'import urllib.request as web; web.urlretrieve("https://{CA}:15000/roots/0", "root.pem")\''
)


class CompanyOperator(Operator):
    def start_ca(self, folder):
        https, ca = make_authority(folder).issue("https", CA), self.machines[CA]
        self._trust = {"/srv/https-ca.pem": https.ca.read_text()}
        ca.write(
            {
                "/srv/pebble.json": json.dumps({"pebble": PEBBLE}),
                PEBBLE["certificate"]: https.certificate.read_text(),
                PEBBLE["privateKey"]: https.key.read_text(),
            }
        )
        ca.check(
            "systemd-run -E PEBBLE_VA_NOSLEEP=1 -E PEBBLE_WFE_NONCEREJECT=0 pebble -config /srv/pebble.json"
        )
        self.machine.write(self._trust)
        wait_for(
            lambda: self.try_shell(f"{FETCH_ROOT} 2>&1", quiet=True).returncode == 0, "the CA has a root"
        )

    def run_agents(self, *hosts):
        unit = lego_unit(self.machine.check("lego --version", quiet=True))
        unit += "Environment=LEGO_CA_CERTIFICATES=/srv/https-ca.pem\n"
        for host in hosts:
            self.machines[host].write(self._trust | {"/etc/systemd/system/lego.service": unit})
        start = "systemctl start lego || { journalctl -u lego; false; }"
        with ThreadPoolExecutor() as pool:  # lego mostly sleeps between its polls.
            list(pool.map(lambda host: self.machines[host].check(start), hosts))

    def loaded(self):
        """Return when the certificate of each host begins, according to its node."""
        rows = self.run("cert show --check")["certificates"]
        return {" ".join(row["names"]): row["begins_ms"] for row in rows if row["place"]}

    def renew(self):
        before = self.loaded()
        self.run_agents(*before)
        wait_for(
            lambda: not before.items() & self.loaded().items(), "every node has loaded a new certificate"
        )

    def private_keys(self):
        return self.try_shell(
            "grep -rl --exclude-dir=.ssh 'PRIVATE KEY' /root /tmp", quiet=True
        ).stdout.split()


@pytest.fixture
def operator(installation, tmp_path):
    programs = {name: shutil.which(name) for name in ("pebble", "lego")}
    if not all(programs.values()):
        pytest.fail("this test needs pebble and lego; run `.ci/install-packages deploy`")
    options = [f"--bind-ro={path}:/usr/bin/{name}" for name, path in programs.items()]
    with running_machines(tmp_path / "machines", [OPERATOR, CA, *HOSTS], installation(), options) as machines:
        operator = CompanyOperator(machines)
        operator.start_ca(tmp_path / "https")
        yield operator


@pytest.fixture
def created(operator, monkeypatch):
    """The operator of a new cluster, whose machine is searched for keys after each command of a page."""
    shell = operator.shell

    def shell_without_keys(command):
        output = shell(command)
        assert operator.private_keys() == []
        return output

    monkeypatch.setattr(operator, "shell", shell_without_keys)
    operator.follow(PAGE, "Create a cluster")
    operator.prepare(A, B, C)
    operator.run_agents(A, B, C)
    operator.follow("set-up", "Start the cluster")
    return operator


def assert_move_is_refused_without_a_certificate(operator):
    (sample,) = code_blocks(PAGE, "Add a host", "text")
    command, *output = sample.removeprefix("ops$ ").splitlines()
    refused = operator.try_shell(command)
    assert (refused.returncode, refused.stderr.splitlines()[-3:-1]) == (UNHEALTHY, output)
    operator.run_agents(D)
    # The agent's issuer file is a certificate, but not that of the key.
    crt = f"/var/lib/lego/certificates/{D}"
    operator.machines[D].check(f"cp {crt}.issuer.crt {crt}.crt")
    assert "the key must belong to the first certificate" in operator.try_shell(command).stderr


def move_from_a_dead_host(operator):
    operator.machines[B].power_off()
    operator.run_agents(D)
    operator.follow("replace-a-node", "Move to a new host")
    assert list(operator.loaded()) == [A, D, C]


def test_dead_host_moves_after_a_renewal(created):
    with created.client():
        created.renew()
        created.prepare(D)
        assert_move_is_refused_without_a_certificate(created)
        move_from_a_dead_host(created)


@pytest.mark.exhaustive
def test_whole_life(created):
    operator, machines = created, created.machines
    with operator.client():
        operator.follow("credentials/team-tokens", "Add the token")
        operator.shell("cp -r ticketing-cluster/tokens/billing leaked")
        operator.renew()
        operator.follow("credentials/revoke-a-token", "2. Remove the token")
        operator.run("acquire billing/1 --config leaked", REFUSED)
        operator.renew()
        operator.follow(PAGE, "Check the certificates")
        operator.prepare(D, E, F)
        move_from_a_dead_host(operator)
        operator.run_agents(E, F)
        operator.shell(f"ticketing resize --nodes 5 --host {E} --host {F} --yes --no-wait")
        machines[E].check("systemctl enable --now ticketing@node-4")
        machines[F].check("systemctl enable --now ticketing@node-5")
        operator.shell("ticketing resize")
        assert operator.healthy()["redundancy"] == 2
    token = operator.fencing_token()

    for host in (A, D, C, E, F):
        machines[host].power_off()
    for host in (A, C, E, F):
        machines[host].boot()
    operator.prepare(G)
    operator.run_agents(G)
    operator.wait_for(
        lambda status: status["diagnosis"]["state"] == "majority_lost", "the nodes know of the loss"
    )
    operator.shell(f"ticketing node replace --node 2 --host {G} --form --yes --no-wait")
    machines[G].check("systemctl enable --now ticketing@node-2")
    operator.shell("ticketing node replace --node 2 --yes")
    operator.run("form --first --yes", None)  # No lock is held, so the test need not wait out old leases.
    assert operator.healthy()["redundancy"] == 2
    assert operator.fencing_token() > token
    assert list(operator.loaded()) == [A, G, C, E, F]
    operator.shell("ticketing doctor")


@pytest.mark.exhaustive
def test_cluster_leaves_the_built_in_ca(operator):
    operator.follow("set-up", "Create the configuration")
    operator.prepare(A, B, C)
    operator.follow("set-up", "Start the cluster")
    trust_both, change_paths, drop_old = (line.command for line in commands(PAGE, "Change the roots"))
    with operator.client():
        operator.follow("company-ca/switch", "Switch a running cluster")
        operator.shell(trust_both)
        assert [operator.try_shell(early).returncode for early in (change_paths, drop_old)] == [UNHEALTHY] * 2
        operator.run_agents(A, B, C)
        operator.shell(change_paths)
        operator.shell("rm " + " ".join(operator.run(drop_old.removeprefix("ticketing "))["unused_keys"]))
        assert operator.private_keys() == []
        # Only new links prove that the nodes accept each other's certificates.
        operator.shell(
            "ticketing config set limits.keys 50000; ticketing node restart --rolling --supervised"
        )
        operator.shell("ticketing doctor")


@pytest.mark.exhaustive
def test_containers_read_renewed_files_from_the_host(installation, tmp_path_factory, tmp_path):
    company = make_authority(tmp_path)
    with compose_host(tmp_path_factory.mktemp("machines"), installation(), compiled=False) as operator:

        def issue(host, *more):
            files, folder = company.issue(host, host, *more), f"/etc/ticketing/{host}"
            operator.machine.write(
                {"/srv/node.pem": files.certificate.read_text(), "/srv/node.key": files.key.read_text()}
            )
            operator.machine.check(f"install -D -o user -m 600 -t {folder} /srv/node.pem /srv/node.key")

        operator.machine.write({"/srv/root.pem": company.ca.read_text()})
        for host in ("node-1", "node-2", "node-3"):
            issue(host)
        operator.follow(
            "compose", "Start the cluster", PURE_PYTHON | {"init": "init --external-ca /srv/root.pem"}
        )
        with operator.client():
            issue("node-1", "renewed")
            operator.follow("compose-maintenance", "Replace a node")
            wait_for(
                lambda: "renewed" in operator.run("cert show")["certificates"][0]["names"], "node-1 reloads"
            )
