"""Detect an environment that has both Python distributions, which own the same files."""

from pathlib import Path


def double_installation_warning() -> str:
    """Return the warning for such an environment, or "" if it has only one distribution."""
    # importlib.metadata is too slow to import for every command.
    site_packages = Path(__file__).parents[3]
    if not all(any(site_packages.glob(f"ticketing_{name}-*.dist-info")) for name in ("client", "server")):
        return ""
    return (
        "ticketing-client and ticketing-server are both installed. They share their files, so removing one, as"
        " `uv sync --no-dev` does, breaks the other. In your dependencies, change the line `ticketing-server` to"
        " `ticketing-client[server]`, with the client's path or URL. Then uninstall both, and install again;"
        " see docs/packages.md#choose-one-python-distribution"
    )
