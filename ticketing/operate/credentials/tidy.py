"""`token tidy`: remove revoked tokens from the files, and recover a cluster whose files have no others.

Invariant: each step leaves the files in a state from which running the command again continues.
"""

import time
from collections.abc import Collection, Iterable, Iterator, Sequence
from pathlib import Path

from ticketing.common.advice import HINT, Prose, cmd, prose_of
from ticketing.common.inputs.problems import ConfigError
from ticketing.operate.api_client.errors import AdminError
from ticketing.operate.config.credentials.revisions import record_revision
from ticketing.operate.config.credentials.revoked_files import is_among, leftovers
from ticketing.operate.config.credentials.secret_files import (
    USER_FILES,
    add_secret,
    by_fingerprint,
    secrets_of,
    user_file,
)
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.config.load import LoadedNode
from ticketing.operate.console.errors import CommandFailed, ExitCode, say, warn
from ticketing.operate.console.result import Note, Result
from ticketing.operate.console.words import listed
from ticketing.operate.credentials import removal, rollout, tokens
from ticketing.operate.credentials.delivery import Delivery, delivery_for
from ticketing.operate.credentials.reload import call_node
from ticketing.operate.credentials.survey import Survey
from ticketing.protocol.reports.revocations import ALL_REVOKED


def tidy(cluster: ClusterDirectory) -> Result:
    """Leave only working tokens in the files of the directory and of every node."""
    with cluster.lock(despite_conflict=True):
        delivery = delivery_for(cluster)
        survey = delivery.survey()
        locked = [node for node in survey.nodes if _is_locked(survey.errors.get(node.name))]
        if locked and 2 * len(locked) > len(locked[0].settings.node.names):
            _restore_admin_access(cluster, delivery, survey, locked)
    with rollout.changing(cluster, files_only=False) as change:
        revoked = change.revoked
        switched = [file for kind in USER_FILES if (file := _keep_working_token(cluster, kind, revoked))]
        dropped = []
        for name in [node.name for node in cluster.nodes()]:
            for _, leftover in list(leftovers(cluster.nodes(name)[0], revoked)):
                removal.drop(change, leftover)
                dropped.append(leftover)
        outcome = change.deliver("revoked tokens tidied", withdraws=True)
    lines: list[Prose] = [f"Removed the revoked {each.subject} from the files." for each in dropped]
    lines = lines or ["The files in this directory have no revoked token."]
    lines += [
        f"{file} has a new token with full rights. Give it to everything that uses it." for file in switched
    ]
    fields: dict[str, object] = {
        "fingerprints": [own for each in dropped for own in each.fingerprints],
        "names": (names := [each.name for each in dropped if each.whole]),
        "files": list(map(str, switched)),
    }
    result = outcome.result(fields, lines)
    again = Note(HINT + f"if somebody still needs {listed(names)}, issue a new secret with " + cmd.TOKEN_ADD)
    return result._replace(notes=[*result.notes, *([again] if names else [])])


def _is_locked(error: AdminError | None) -> bool:
    return error is not None and error.reason == ALL_REVOKED


def _keep_working_token(cluster: ClusterDirectory, kind: str, revoked: Collection[str]) -> Path | None:
    """Make sure that one token of this kind is not revoked. Return the users' file if it had to switch to that one."""
    nodes = cluster.nodes()
    present = by_fingerprint(nodes, kind).values()
    if not present:
        return None
    working = next((each for each in reversed(present) if not is_among(each, revoked)), tokens.new_secret())
    emptied = [node for node in nodes if all(is_among(each, revoked) for each in secrets_of(node, kind))]
    cluster.commit(add_secret(emptied, kind, working))
    try:
        file = user_file(cluster.root, kind)
        if file is None or not is_among(tokens.current_secret(cluster, kind) or "", revoked):
            return None
    except ConfigError as error:
        warn(f"cannot tell whether {USER_FILES[kind]} uses a revoked token: {error}")
        return None
    tokens.switch_token(cluster, file, kind, working)
    return file


def _restore_admin_access(
    cluster: ClusterDirectory, delivery: Delivery, survey: Survey, locked: Sequence[LoadedNode]
) -> None:
    """Give a new admin token to nodes that take no request, and wait until they notice their new files."""
    # After an interruption, the directory already has a token that the nodes do not know.
    if all(_is_locked(_refusal(locked[0], [token])) for token in locked[0].settings.admin_tokens):
        cluster.commit(add_secret(cluster.nodes(), "admin", tokens.new_secret()))
    record_revision(cluster)
    say("Every admin token in the nodes' files is revoked. Giving them a new one.")
    names = {node.name for node in locked}
    waiting = [node for node in cluster.nodes() if node.name in names]
    published = delivery.publish()
    problems = list(_send(delivery, survey, waiting))
    deadline_s = time.monotonic() + (rollout.KUBELET_S if published else rollout.VERIFY_S)
    while waiting := [node for node in waiting if _refusal(node, node.settings.admin_tokens[-1:])]:
        if problems or time.monotonic() >= deadline_s:
            on_hosts = (
                "run " + cmd.CONFIG_PUSH + ", or copy the node directories without state/ to their hosts"
            )
            raise CommandFailed(
                f"the new admin token has not reached {listed([node.name for node in waiting])}"
                + "".join(f"; {problem}" for problem in problems),
                ExitCode.UNHEALTHY,
                hint=delivery.advice(on_hosts) + "; then run this command again",
            )
        time.sleep(rollout.POLL_S)
        delivery.publish(refresh=True)


def _send(delivery: Delivery, survey: Survey, nodes: Iterable[LoadedNode]) -> Iterator[str]:
    for node in nodes:
        try:
            delivery.update(node, survey)
        except (CommandFailed, ConfigError) as error:
            yield str(prose_of(error))


def _refusal(node: LoadedNode, admin_tokens: Sequence[str]) -> AdminError | None:
    try:
        call_node(node, "GET", "/v1/status", tokens=admin_tokens)
    except AdminError as error:
        return error
    return None
