"""Renders templates and writes the results."""

import re
from importlib import resources
from pathlib import Path

from ticketing.common.inputs.problems import config_error
from ticketing.common.paths import exists
from ticketing.operate.config.directory import gitignore
from ticketing.operate.config.edit import replace_file

Files = dict[str, str]
"""File contents by file name."""

SECRET_FILES = ("secrets.yaml", "read-only-token")
_SHARED_WITH_CHART = ("prepare-volume.sh", "ticketing.rules.yml")
"""Helm can read only the files inside a chart."""


def render(template: str, **values: object) -> str:
    """Return a template with each `<<name>>` replaced. Shell, systemd and Prometheus syntax passes through."""
    folder = "chart/files" if template in _SHARED_WITH_CHART else "templates"
    text = resources.files("ticketing.deploy").joinpath(f"{folder}/{template}").read_text(encoding="utf-8")
    return re.sub(r"<<(\w+)>>", lambda match: str(values[match[1]]), text)


def write_files(files: Files, directory: Path, *, force: bool, outside_cluster: bool = False) -> list[Path]:
    """Write each file atomically and return the paths.

    Credentials are copies from the cluster directory and are always refreshed. Any other file may have been
    edited, so a difference raises `ConfigError` before anything is written, unless `force` is set.
    `outside_cluster` says that no cluster directory's `.gitignore` covers new secrets here.
    """
    contents = {directory / name: text.encode() for name, text in files.items()}
    try:
        for path, content in contents.items():
            replaceable = force or path.name in (*SECRET_FILES, "ca.pem")
            if not replaceable and exists(path) and path.read_bytes() != content:
                raise config_error("exists with other content; pass --force or another --out", file=path)
        directory.mkdir(parents=True, exist_ok=True)
        if outside_cluster:
            gitignore.ignore(
                directory, (name for name in SECRET_FILES if name in files and not exists(directory / name))
            )
        for path, content in contents.items():
            replace_file(path, content)
            if path.name not in SECRET_FILES:
                path.chmod(0o755 if path.suffix == ".sh" else 0o644)
    except OSError as error:
        raise config_error(
            f"cannot write here: {error.strerror}; pass another --out", file=directory
        ) from None
    return list(contents)
