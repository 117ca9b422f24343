import pytest


@pytest.fixture(autouse=True)
def _no_user_configuration(tmp_path, monkeypatch):
    """Even a test that is not isolated must neither read nor change the user's contexts."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "home/.config"))
