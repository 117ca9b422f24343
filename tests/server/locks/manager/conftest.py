"""Fixtures for tests of one lock manager."""

import pytest

from tests.server.locks.manager.harness import Harness, clients


@pytest.fixture
def harness():
    return Harness()


@pytest.fixture
def client():
    return clients("a")[0]
