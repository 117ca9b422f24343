import os

import pytest

from tests.support.wire import WireSession


@pytest.fixture(autouse=True)
def own_configuration(monkeypatch):
    for name in ("CONFIG", "ADDRS", "TOKEN", "TLS"):
        monkeypatch.delenv(f"TICKETING_{name}", raising=False)
    monkeypatch.setenv("XDG_CONFIG_HOME", os.devnull)


@pytest.fixture
async def log_in():
    """Open sessions with any token. They close with the test."""
    sessions = []

    async def open_session(node, token):
        sessions.append(await WireSession.open(node.client, token, tls=node.tls(), within_s=20))
        return sessions[-1]

    yield open_session
    for session in sessions:
        await session.close()
