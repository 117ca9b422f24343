"""Changes of credentials on local nodes and over SSH. The Compose and Kubernetes tests run the same procedures."""

import contextlib

import pytest

from tests.deploy.lab import credentials
from tests.deploy.lab.machines import running_machines
from tests.deploy.lab.operator import OPERATOR, Operator


class LocalOperator(Operator):
    """Runs all nodes from the cluster directory, without a supervisor."""

    def replace_compromised_node(self):
        self.shell("ticketing node list; ticketing node stop --node 2")
        self.shell("ticketing node replace --node 2 --start --yes")

    @contextlib.contextmanager
    def without_third_node(self):
        self.shell("ticketing node stop --node 3")
        yield
        self.shell("ticketing node start --node 3 --detach")


@pytest.fixture(scope="module", params=["local", "ssh"])
def operator(request, installation, systemd_cluster, tmp_path_factory):
    if request.param == "ssh":
        with systemd_cluster() as operator:
            yield operator
    else:
        with running_machines(tmp_path_factory.mktemp("machines"), [OPERATOR], installation()) as machines:
            operator = LocalOperator(machines)
            operator.shell("ticketing init --nodes 3 --tls; ticketing node start --all --detach")
            yield operator


@pytest.mark.parametrize("procedure", credentials.PROCEDURES)
def test_change_of_credentials(operator, procedure):
    procedure(operator)
