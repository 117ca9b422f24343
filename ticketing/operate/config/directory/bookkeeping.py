"""The warnings that a command works despite damage in `token-changes.json` or `operations.json`."""

from ticketing.common.advice import Prose
from ticketing.operate.config.directory.cluster import ClusterDirectory

WITHOUT_IT = "commands go on without it, but may not notice an unfinished removal"


def bookkeeping_warnings(cluster: ClusterDirectory) -> list[Prose]:
    """Return a warning for each file that could not be read or saved."""
    problems = (
        (cluster.token_changes_error, WITHOUT_IT),
        (
            cluster.operations_conflict,
            "this command goes on with what both sides record, and leaves the file alone",
        ),
    )
    return [f"{error}; {effect}; " + error.hint for error, effect in problems if error]
