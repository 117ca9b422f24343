"""Remove tokens. Each function runs under the cluster directory's lock."""

from __future__ import annotations

from ticketing.advice import cmd
from ticketing.config.credentials.named_files import token_names
from ticketing.config.credentials.secret_files import by_fingerprint, remove_secrets, secrets_of
from ticketing.config.directory.cluster import ClusterDirectory, Removal, Rotation
from ticketing.console.errors import CommandFailed, ExitCode, usage_error
from ticketing.console.result import Result
from ticketing.operate.confirm import confirm
from ticketing.operate.credentials import named, revocation, tokens
from ticketing.operate.credentials.rollout import Disconnect, Outcome, Policy, roll_out
from ticketing.operate.remote.push import ssh_targets
from ticketing.server.fingerprints import fingerprint


def unfinished(cluster: ClusterDirectory) -> list[Removal]:
    """Return the removals that may not have reached the nodes. A token that was added again does not count."""
    if not cluster.token_changes.removals:
        return []
    nodes = cluster.nodes()
    present = {*by_fingerprint(nodes, "client"), *by_fingerprint(nodes, "admin")}
    present |= {
        fingerprint(secret) for node in nodes for token in node.named_tokens for secret in token.secrets
    }
    return [each for each in cluster.token_changes.removals if present.isdisjoint(each.fingerprints)]


def remove_name(cluster: ClusterDirectory, name: str, *, disconnect: bool, yes: bool) -> Result:
    """Remove a named token."""
    if earlier := _unfinished_by_name(cluster, name):
        return _resume(cluster, earlier, disconnect=disconnect, yes=yes)
    return named.remove(cluster.whole(), name, None, disconnect=disconnect, yes=yes)


def remove_matching(
    cluster: ClusterDirectory, kind: str, text: str, *, disconnect: bool, yes: bool
) -> Result:
    """Remove what `text` selects: a token's name, or the start of the fingerprint of any secret."""
    nodes = cluster.nodes()
    matches = [] if kind == "peer" else named.select(nodes, text)
    matches_unnamed = any(other.startswith(text.lower()) for other in by_fingerprint(nodes, kind))
    if not matches and not matches_unnamed:
        earlier = _unfinished_by_name(cluster, text) or _unfinished_by_fingerprint(cluster, text)
        if earlier:
            return _resume(cluster, earlier, disconnect=disconnect, yes=yes)
    if not matches:
        secret = tokens.find_secret(cluster, kind, text, or_name=True)
        return _remove_unnamed(cluster, kind, [secret], keep_current=False, disconnect=disconnect, yes=yes)
    if len(matches) > 1 or matches_unnamed:
        raise usage_error("TOKEN matches several fingerprints", hint="give more of its characters")
    return named.remove(cluster.whole(), *matches[0], disconnect=disconnect, yes=yes)


def remove_old(cluster: ClusterDirectory, kind: str, *, disconnect: bool, yes: bool) -> Result:
    """Remove all unnamed tokens but the newest."""
    removed = tokens.old_secrets(cluster, kind)
    earlier = next((each for each in unfinished(cluster) if each.kind == kind and not each.name), None)
    if earlier and not removed:
        return _resume(cluster, earlier, disconnect=disconnect, yes=yes)
    return _remove_unnamed(cluster, kind, removed, keep_current=True, disconnect=disconnect, yes=yes)


def disconnect_removed(cluster: ClusterDirectory, *, yes: bool) -> Result:
    """Close the sessions of all tokens that were removed earlier. No token is removed."""
    question = "Nodes will close the sessions of every token that was removed or rotated out."
    confirm(question, cluster=cluster, yes=yes)
    reason = "closing removed tokens' sessions"
    outcome = roll_out(cluster, reason, Policy.BEST_EFFORT, tokens_changed=True, disconnect=Disconnect())
    return outcome.result({}, ())


def _unfinished_by_name(cluster: ClusterDirectory, name: str) -> Removal | None:
    found = next((each for each in unfinished(cluster) if each.whole and each.name == name), None)
    return found if found and name not in token_names(cluster.all_nodes()) else None


def _unfinished_by_fingerprint(cluster: ClusterDirectory, prefix: str) -> Removal | None:
    for removal in unfinished(cluster):
        if prefix and any(each.startswith(prefix.lower()) for each in removal.fingerprints):
            return removal
    return None


def _resume(cluster: ClusterDirectory, removal: Removal, *, disconnect: bool, yes: bool) -> Result:
    confirm(tokens.removal_question(removal.subject), cluster=cluster, yes=yes)
    return revocation.finish(cluster.whole() if removal.name else cluster, removal, [], disconnect=disconnect)


def _remove_unnamed(
    cluster: ClusterDirectory,
    kind: str,
    removed: list[str],
    *,
    keep_current: bool,
    disconnect: bool,
    yes: bool,
) -> Result:
    fingerprints = [fingerprint(secret) for secret in removed]
    changed = [node.name for node in cluster.nodes() if set(removed) & set(secrets_of(node, kind))]
    fields: dict[str, object] = {"kind": kind, "fingerprints": fingerprints, "changed": changed}
    if not changed:
        failure = CommandFailed("there is no old token to remove", ExitCode.NOTHING_HELD)
        return Outcome().result(fields, ())._replace(failure=failure)
    _change_files(cluster, kind, removed, keep_current=keep_current, disconnect=disconnect, yes=yes)
    return revocation.finish(cluster, revocation.describe(kind, removed), changed, disconnect=disconnect)


def _change_files(
    cluster: ClusterDirectory,
    kind: str,
    removed: list[str],
    *,
    keep_current: bool,
    disconnect: bool,
    yes: bool,
) -> None:
    """Check that the cluster can do without these secrets, ask the operator, and remove them from the nodes' files."""
    nodes, current = cluster.nodes(), tokens.current_secret(cluster, kind)
    keep = current if keep_current else None
    if kind == "peer":
        keep = next(
            (secret for secret in by_fingerprint(nodes, kind).values() if secret not in removed), None
        )
    elif current in removed:
        raise CommandFailed(f"{kind}.toml uses that token", hint="switch to another with " + cmd.TOKEN_USE)
    remove_secrets(nodes, kind, removed, keep)  # Fails before the operator is asked.
    fingerprints = [fingerprint(secret) for secret in removed]
    confirm(
        tokens.removal_question(f"{kind} token {', '.join(fingerprints)}"),
        cluster=cluster,
        yes=yes,
    )
    rotations = cluster.operations.rotations
    if kind == "peer" and keep:
        tokens.require_peer_secret_loaded(cluster, keep)
        if ssh_targets(cluster.root):
            roll_out(cluster, "Checking the nodes", Policy.EVERY_NODE)
            rotations[kind] = Rotation(fingerprints[0], fingerprint(keep))
            tokens.switch_peer_secret(cluster, keep)
    if (
        kind in rotations
        and cluster.path == cluster.root
        and {rotations[kind].old, rotations[kind].new} & set(fingerprints)
    ):
        del rotations[kind]  # This removal completes or cancels it.
    if disconnect:  # Otherwise the command pushes nothing, so a repeat has nothing to finish.
        revocation.begin(cluster, revocation.describe(kind, removed))
    cluster.commit(remove_secrets(cluster.nodes(), kind, removed, keep))
