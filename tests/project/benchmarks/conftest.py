"""The server that the tests of several benchmarks need."""

import os

import pytest

from benchmarks.systems.postgres import Postgres
from tests.support.needs import missing
from tests.support.postgres import binaries


@pytest.fixture(scope="module")
def database():
    if os.geteuid() != 0 or not binaries():
        missing("this benchmark needs root and PostgreSQL (Debian: apt-get install postgresql)")
    with Postgres() as server:
        yield server
