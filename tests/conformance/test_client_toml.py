"""The Python client reads the shared `client.toml` vectors."""

import pytest

from tests.conformance.vectors import CLIENT_TOML
from ticketing.client import InvalidInputError, TicketBroker


@pytest.mark.parametrize("case", CLIENT_TOML["cases"], ids=lambda case: case["name"])
def test_client_toml(case, tmp_path, monkeypatch):
    for name in ("TICKETING_ADDRS", "TICKETING_TOKEN", "TICKETING_TLS"):
        monkeypatch.delenv(name, raising=False)
    for name, content in case["files"].items():
        path = tmp_path / name
        path.parent.mkdir(exist_ok=True)
        path.touch(0o600)
        path.write_bytes(content.encode() if isinstance(content, str) else bytes.fromhex(content["hex"]))
    if "error" in case:
        with pytest.raises(InvalidInputError) as caught:
            TicketBroker.from_config(tmp_path)
        assert case["error"].lower() in str(caught.value).replace(str(tmp_path), "").lower()
        return
    access = TicketBroker.from_config(tmp_path)._settings.access
    tls = case["tls"] if isinstance(case["tls"], str) else tmp_path / case["tls"]["file"]
    assert (list(access.addresses), access.token, access._mode) == (case["addrs"], case["token"], tls)
    assert access.identity.cluster_id == case.get("cluster_id", "")
