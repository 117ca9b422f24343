"""Changes of credentials with the manifests of `deploy kubernetes`."""

import pytest

from tests.deploy.lab import credentials
from tests.deploy.lab.kubernetes.operator import MANIFESTS, ManifestOperator, own_namespace
from tests.deploy.lab.operator import UNHEALTHY


@pytest.fixture(scope="module")
def operator(lab):
    with own_namespace(lab, ManifestOperator) as operator:
        operator.follow(MANIFESTS, "Install")
        operator.follow(MANIFESTS, "Run commands")
        yield operator


@pytest.mark.parametrize("procedure", credentials.PROCEDURES)
def test_change_of_credentials(operator, procedure):
    procedure(operator)


def test_outdated_copy_writes_no_manifests(operator):
    operator.shell("rm -rf before; cp -r ticketing-cluster before; ticketing token add --name missed")
    deploy = "deploy kubernetes --image registry.example/ticketing:2 --force"
    refusal = operator.in_copy(deploy)
    assert (refusal.returncode, "out of date" in refusal.stderr) == (UNHEALTHY, True)
    operator.shell("! grep ticketing:2 before/deploy/kubernetes/ticketing.yaml")
    assert "warning" not in operator.shell(f"ticketing {deploy}")
