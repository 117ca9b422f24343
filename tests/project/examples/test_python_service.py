"""The Python service, installed with the client's wheel as its README says."""

import sys

import pytest

from tests.project.examples.service import SERVICES, ServiceChecks, assert_quoted
from tests.support.packages import dist, registries, run


@pytest.fixture(scope="module")
def service_command(tmp_path_factory):
    venv = tmp_path_factory.mktemp("box-office")
    run(sys.executable, "-m", "venv", "--without-pip", venv)
    (wheel,) = dist("python").glob("ticketing_client-*.whl")
    with registries():
        run(sys.executable, "-m", "uv", "pip", "install", "--python", venv, wheel, "aiohttp", cwd=venv)
    return [venv / "bin/python", SERVICES / "python/box_office.py"]


class TestService(ServiceChecks):
    pass


def test_the_guide_quotes_the_service():
    assert_quoted("clients/python/README.md", SERVICES / "python/box_office.py")
