"""A store in a temporary directory."""

from contextlib import closing

import pytest

from ticketing.server.history.store import HistoryStore
from ticketing.server.shell.settings import HistorySettings


@pytest.fixture
def store(request, tmp_path):
    """An indirect parameter gives the settings."""
    with closing(HistoryStore(tmp_path, HistorySettings(**getattr(request, "param", {})))) as store:
        yield store
