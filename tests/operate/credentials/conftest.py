from functools import partial

import pytest

from tests.operate.credentials.hosts import Hosts


@pytest.fixture
def make_hosts(tmp_path, monkeypatch):
    return partial(Hosts, tmp_path, monkeypatch)


@pytest.fixture
def hosts(make_hosts):
    return make_hosts()
