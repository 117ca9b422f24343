"""The file that `token add --out` writes. It must destroy nothing, and git must not stage it."""

import re
import subprocess
from pathlib import Path

from ticketing.common.inputs.files import read_bytes
from ticketing.common.inputs.problems import config_error
from ticketing.common.inputs.values import trim
from ticketing.common.paths import is_dir, is_file
from ticketing.operate.config.credentials.revoked_files import is_among, listed_by
from ticketing.operate.config.credentials.secret_files import secret_file
from ticketing.operate.config.directory import gitignore
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.config.directory.journal import Changes

GIT_TIMEOUT_S = 10
_GENERATED = re.compile(r"[A-Za-z0-9_-]{43}")
"""A secret as the commands generate it."""
_OTHER_FILE = "pass --out a new file, and copy the token from there"


def prepare_copy(cluster: ClusterDirectory, out: Path, secret: str) -> Changes:
    """Return the change that writes a secret to `out`, or raise `ConfigError`.

    A file outside the cluster directory is hidden from git. Inside, the operator decides what git sees.
    """
    if is_file(out) and not _holds_only_a_token(cluster, out, secret):
        raise config_error(
            "has other content than a token, which --out would replace", file=out, hint=_OTHER_FILE
        )
    target = out.resolve()  # The write follows a symbolic link.
    if is_dir(target.parent) and not is_dir(target) and not target.is_relative_to(cluster.root.resolve()):
        if _is_tracked(target):
            raise config_error("is tracked by git, which would stage the secret", file=out, hint=_OTHER_FILE)
        gitignore.ignore(target.parent, [target.name])
    return secret_file(out, [secret], keep_comments=False)


def _holds_only_a_token(cluster: ClusterDirectory, file: Path, secret: str) -> bool:
    text, nodes = trim(read_bytes(file).decode(errors="replace")), cluster.readable_nodes()
    known = {"", secret, *(trim(each) for node in nodes for each in node.settings.node.secrets)}
    return text in known or is_among(text, listed_by(nodes)) or bool(_GENERATED.fullmatch(text))


def _is_tracked(file: Path) -> bool:
    """A `.gitignore` does not hide a tracked file. Without git or a repository, nothing is tracked."""
    command = ["git", "--literal-pathspecs", "ls-files", "--error-unmatch", "--", file.name]
    try:
        done = subprocess.run(  # noqa: S603 - git only reads the name
            command, cwd=file.parent, capture_output=True, timeout=GIT_TIMEOUT_S, check=False
        )
    except OSError, subprocess.TimeoutExpired:
        return False
    return done.returncode == 0
