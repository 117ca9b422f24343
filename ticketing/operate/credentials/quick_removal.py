"""`token remove` in a cluster that keeps a set of revoked secrets: first tell the nodes, and then tidy the files.

Invariant: once the nodes have confirmed a revocation, no trouble with the files or the hosts fails the command.
"""

import contextlib
import re
from collections.abc import Callable

from msgspec.structs import replace

from ticketing.common.advice import HINT, Prose, cmd, joined, prose_of
from ticketing.common.inputs.problems import ConfigError
from ticketing.operate.api_client.errors import AdminError
from ticketing.operate.config.credentials.revoked_files import revocable
from ticketing.operate.config.credentials.secret_files import by_fingerprint
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.config.directory.records import Removal
from ticketing.operate.console.errors import CommandFailed, ExitCode, say, usage_error
from ticketing.operate.console.page import blocks
from ticketing.operate.console.result import Note, Result, warning
from ticketing.operate.console.text import Tone
from ticketing.operate.console.words import listed
from ticketing.operate.credentials import removal as removals
from ticketing.operate.credentials import tokens
from ticketing.operate.credentials.revocation import Running, needs_every_node
from ticketing.operate.credentials.rollout import Outcome, changing
from ticketing.operate.credentials.survey import OutdatedCopy
from ticketing.protocol.reports.revocations import Stored
from ticketing.server.shell.fingerprints import fingerprint, loaded_secrets

_FILE_ERRORS = (CommandFailed, ConfigError, AdminError, OSError)


class Selection:
    """Finds a token in the directory and on the running nodes, so that an outdated copy finds it too."""

    def __init__(self, cluster: ClusterDirectory, running: Running) -> None:
        self._cluster, self._running = cluster, running
        self._local = [
            each for node in running.nodes for each in removals.as_removals(loaded_secrets(node.settings))
        ]
        self._loaded = [
            each
            for status in running.statuses.values()
            for each in removals.as_removals(status.process.loaded)
        ]
        self._tokens = [*self._local, *self._loaded]
        self._unfinished: list[Removal] = []
        with contextlib.suppress(ConfigError):
            self._unfinished = removals.unfinished(cluster)

    def by_name(self, name: str) -> Removal | None:
        """Select every secret of a named token."""
        if found := [each for each in self._tokens if each.name == name]:
            return replace(found[0], fingerprints=sorted({each.fingerprints[0] for each in found}))
        return next((each for each in self._unfinished if each.whole and each.name == name), None)

    def matching(self, kind: str, text: str) -> Removal | None:
        """Select a token's name, or the start of the fingerprint of any secret."""
        if text and (found := self.by_name(text)):
            if re.fullmatch("[0-9a-f]+", text):
                raise usage_error(f"{text} could be a name or a fingerprint", hint=f"pass --name {text}")
            return found
        matches = {
            own: each
            for each in (*self._tokens, *self._unfinished)
            for own in each.fingerprints
            if text and own.startswith(text.lower()) and (each.name or each.kind == kind)
        }
        if len(matches) > 1:
            raise usage_error("TOKEN matches several fingerprints", hint="give more of its characters")
        if (found := next(iter(matches.values()), None)) is None or found in self._unfinished:
            return found
        if found.name:
            return replace(found, whole=found == self.by_name(found.name))
        if not self._lacks_a_token(kind):  # Otherwise this copy does not know which token is in use.
            self._refuse_token_in_use(found)
        return found

    def old(self, kind: str) -> Removal | None:
        """Select all unnamed tokens but the one in use. Only a copy with exactly the nodes' tokens can tell."""
        if self._unnamed(self._local, kind) != self._unnamed(self._loaded, kind):
            return None
        secrets = tokens.old_secrets(self._cluster, kind)
        kept = (
            tokens.current_secret(self._cluster, kind) in by_fingerprint(self._running.nodes, kind).values()
        )
        return removals.describe(kind, secrets) if secrets and kept else None

    def is_revocable(self, removal: Removal) -> bool:
        """Return whether revoking these secrets would end no token of the other kind, here or on the nodes."""
        wanted = {*removal.fingerprints, *removal.logins}
        others = self._unnamed(self._loaded, "admin" if removal.kind == "client" else "client")
        return bool(removal.name) or revocable(self._running.nodes, removal.kind, wanted) - others == wanted

    @staticmethod
    def _unnamed(found: list[Removal], kind: str) -> set[str]:
        return {each.fingerprints[0] for each in found if each.kind == kind and not each.name}

    def _lacks_a_token(self, kind: str) -> bool:
        newest = max(self._running.statuses.values(), key=lambda status: status.tokens.revision)
        return not self._unnamed(removals.as_removals(newest.process.loaded), kind) <= self._unnamed(
            self._local, kind
        )

    def _refuse_token_in_use(self, removal: Removal) -> None:
        with contextlib.suppress(ConfigError):  # A damaged `client.toml` must not stop a revocation.
            if fingerprint(tokens.current_secret(self._cluster, removal.kind) or "") in removal.fingerprints:
                raise removals.in_use(removal.kind)


def remove(
    cluster: ClusterDirectory, select: Callable[[Selection], Removal | None], *, yes: bool, shows_closed: bool
) -> tuple[Result | None, bool]:
    """Remove a token through the nodes.

    Returns:
        The result, or None if only the files can remove the token. Then, whether the operator has confirmed.

    """
    running = Running.ask(cluster)
    if not running.keep_revocations:
        return None, yes
    removal = select(selection := Selection(cluster, running))
    if removal is None or not selection.is_revocable(removal):
        return None, yes
    removals.confirm_removal(cluster, removal, yes=yes, final=True)
    if not (stored := running.revoke(removal)).nodes:
        return None, True
    confirmed = stored.confirms(everywhere=needs_every_node(removal))
    if confirmed and len(running.statuses) < len(stored.nodes):
        say(f"The {removal.subject} no longer works. Tidying the files.")
    cluster.select_all()
    changed: list[str] = []
    try:
        with changing(cluster, files_only=False) as rollout:
            remover = removals.Remover(rollout, yes=True, shows_closed=shows_closed)
            removals.note(rollout, removal, finished=confirmed)
            changed = removals.drop(rollout, removal)
            if not confirmed:
                return remover.deliver(removal, changed), True
            running.statuses = rollout.survey.statuses or running.statuses
            outcome = rollout.deliver(f"{removal.subject} removed", withdraws=True, skips_silent=True)
            problems = [f"{name} " + why for name, why in outcome.failures]
            problems += [
                f"{name} did not reload: {why}" for name, how, why in outcome.reloads if how == "refused"
            ]
            untidy = {name for name, _ in outcome.failures} | {
                each.place for each in outcome.reloads if each.outcome != "reloaded"
            }
    except _FILE_ERRORS as error:
        if not confirmed:
            raise _unconfirmed(removal, stored, error) from None
        outcome, untidy, problems = Outcome(), set(stored.nodes), [_reason(error)]
    names = [name for name in stored.nodes if name in untidy]
    notes = [*map(warning, outcome.warnings), *_untidy_notes(names, problems)]
    lines = [removals.removed_line(removal, changed), *removals.closed_lines(outcome, shown=shows_closed)]
    held = removals.held_by(removal, running.statuses.values())
    fields = removals.fields_of(removal, changed, held) | {"closed": outcome.closed, "nodes": outcome.nodes}
    page = blocks.outcome(Tone.WARN if notes else Tone.GOOD, lines)
    notes += removals.held_notes(removal, held)
    return Result(
        fields | {"stored_on": stored.stored_on, "untidied": names}, lines, notes=notes, page=page
    ), True


def _reason(error: Exception) -> Prose:
    """An outdated copy's own hint would advise repeating the command, which could remove a newer secret."""
    if isinstance(error, OutdatedCopy):
        return error.problem + "; " + error.remedy
    return prose_of(error)


def _untidy_notes(names: list[str], problems: list[Prose]) -> list[Note]:
    if not (names or problems):
        return []
    owners = listed(names) if names else "a new node"
    return [
        warning(f"the token no longer works, but the files of {owners} may still have it"),
        *map(warning, problems),
        Note(HINT + "when that is fixed, remove it from those files with " + cmd.TOKEN_TIDY),
    ]


def _unconfirmed(removal: Removal, stored: Stored, error: Exception) -> CommandFailed:
    kind = removal.kind == "admin" and removal.kind
    commands = joined(" and ", [cmd.TOKEN_REMOVE(each, kind=kind) for each in removal.fingerprints])
    return CommandFailed(
        f"the {removal.subject} may still work, because the revocation is not stored on {listed(stored.missing)},"
        " and the files could not be changed: " + _reason(error),
        ExitCode.UNHEALTHY,
        hint="when those nodes run again, run " + commands,
    )
