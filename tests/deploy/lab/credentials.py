"""The procedures of the pages in credentials/ and of close-a-leak.md, for each way of delivering files.

Each takes the operator of a healthy cluster with TLS, runs beside the client, and leaves the cluster healthy.
"""

import contextlib

from tests.deploy.lab.machines import wait_for
from tests.deploy.lab.operator import REFUSED, UNHEALTHY
from tests.support.runbook import commands

TEAM = "billing"
SECRETS, CERTIFICATES = "credentials/rotate-secrets", "credentials/certificates"
ROTATIONS = {
    (SECRETS, "Client token"): {"client_tokens"},
    (SECRETS, "Named token"): {"named_tokens"},
    (SECRETS, "Admin token"): {"admin_tokens"},
    (SECRETS, "Peer secret"): {"peer_secrets"},
    (CERTIFICATES, "Node certificates"): {"certificate"},
    (CERTIFICATES, "Certificate authority"): {"authorities", "certificate"},
}
"""The kinds of credential that each section replaces."""
_CLIENT_FILES = {"client_tokens": 0, "named_tokens": 1}
"""Which of the client's files has each kind of token."""
_COPY = """
rm -rf before; mkdir before
tar -cC ticketing-cluster --exclude state --exclude 'node.log*' . | tar -xC before
"""


def loaded(operator):
    """Return the kind and the fingerprint of each credential that any node runs with."""
    nodes = operator.ask_nodes("status.process.loaded")
    return {(kind, each) for node in nodes for kind in node for each in node[kind]}


def manage(operator, line):
    """Run a page's command. The operator hands out the new files during a pause, and then confirms."""
    if "--finish" in line:
        operator.hand_out()
        line = line.replace(" --yes", "") + " --yes"
    return operator.shell(operator.manager + line.removeprefix("ticketing"))


@contextlib.contextmanager
def replacing(operator, kinds):
    """The block must replace every credential of these kinds and no other, and close the old tokens' sessions."""
    before, start = loaded(operator), len(operator.client_lines())
    files = [_CLIENT_FILES[kind] for kind in kinds & _CLIENT_FILES.keys()]

    def printed(*starts):
        return [line for line in operator.client_lines()[start:] if line.startswith(starts)]

    operator.beside_directory(_COPY)
    if files:
        operator.signal_client("USR1")
        wait_for(lambda: len(printed("opened")) == 6, "both tokens have a session on each node")
    yield
    after = loaded(operator)
    assert before & after == {(kind, each) for kind, each in before if kind not in kinds}
    assert len(after) == len(before)
    if files:
        wait_for(
            lambda: all(len(printed(f"closed {file}")) >= 3 for file in files), "the old sessions are closed"
        )
        assert set(printed("closed")) == {f"closed {file} auth_failed" for file in files}
    if kinds & {"admin_tokens", "authorities"}:
        assert operator.in_copy("status").returncode == REFUSED


def rotate_each_credential(operator):
    manage(operator, f"ticketing token add --name {TEAM}")
    with operator.client(TEAM):
        for (page, title), kinds in ROTATIONS.items():
            with replacing(operator, kinds):
                for line in commands(page, title):
                    manage(operator, line.command)
        manage(operator, "ticketing doctor")


def close_a_leak(operator):
    manage(operator, f"ticketing token add --name {TEAM}")
    domain = operator.healthy()["domain"]
    with operator.client(TEAM):
        operator.replace_compromised_node()
        for title, kinds in {
            "2. Take back control": {"admin_tokens", "peer_secrets"},
            "3. Replace the CA": {"authorities", "certificate"},
            "4. Replace the tokens": {"admin_tokens", "client_tokens", "named_tokens"},
        }.items():
            with replacing(operator, kinds):
                for line in commands("close-a-leak", title):
                    if "FINGERPRINT" not in line.command:
                        assert "remain valid" not in manage(operator, line.command)
        assert operator.healthy()["domain"] == domain
        assert "unfinished" not in manage(operator, "ticketing doctor")


def revoke_beside_a_stopped_node_and_an_outdated_copy(operator):
    def files_of_copy():
        return operator.beside_directory("find before -type f | sort | xargs sha256sum | sha256sum")

    wanted, revoke = loaded(operator), "token remove leaked --yes"
    with operator.client():
        manage(operator, "ticketing token add --name leaked")
        assert loaded(operator) > wanted
        operator.beside_directory(_COPY)
        with operator.without_third_node():
            revoked = operator.try_shell(f"{operator.manager} {revoke}")
            assert revoked.returncode == 0
            assert "the files of node-3 may still have it" in " ".join(revoked.stderr.split())
        operator.healthy()
        manage(operator, "ticketing token tidy")
        assert loaded(operator) == wanted

        files = files_of_copy()
        for command in (
            "token add --name other",
            "token update --name leaked --max-held 1",
            "token rotate --kind peer",
            "cert rotate",
        ):
            refusal = operator.in_copy(command)
            assert (refusal.returncode, "out of date" in refusal.stderr) == (UNHEALTHY, True)
        assert (files_of_copy(), loaded(operator)) == (files, wanted)
        manage(operator, "ticketing doctor")


PROCEDURES = (rotate_each_credential, revoke_beside_a_stopped_node_and_an_outdated_copy, close_a_leak)
