"""Decide which tokens a node accepts when a peer has newer files than its own.

Operator commands give each change of the tokens a higher revision, which is stored with the tokens. A node is
*outdated* while the highest revision that its peers have reported exceeds its own and has other tokens.

Invariants:

1. A node accepts a secret only if its own files have it. A peer can withdraw a secret or change its rights, but
   never add one.
2. An outdated node accepts a secret only if the newest list has it too, and gives it the rights in that list.
3. A report is the first message on a link. A node therefore applies a peer's list before it counts that peer's vote.
4. A node accepts no revoked secret, whatever the lists say. The lists themselves describe only the files.

See design/specification.md#token-rights and design/revocation.md.
"""

from collections.abc import Iterable

from ticketing.common.inputs.values import parse_token, token_spellings
from ticketing.common.units import SECOND
from ticketing.protocol import frames
from ticketing.protocol.rights import FULL_RIGHTS, Rights
from ticketing.server.node.clients.access import SessionAccess
from ticketing.server.node.clients.background import BackgroundWork
from ticketing.server.node.clients.revoked import RevokedSet
from ticketing.server.node.clients.token_list import (
    TokenList,
    TokenReport,
    decode_report,
    encode_report,
    secret_id,
)
from ticketing.server.node.settings import NodeSettings
from ticketing.server.node.shell import Shell

ROLLOUT_NS = 20 * SECOND
"""How long a running node may be outdated while a change goes from host to host. Nodes check their files every 10 s."""
REPORTS_MAX = 16
"""Nodes whose latest report is kept. Only resizing with new node names can exceed this."""


class TokenSync:
    """Combines this node's tokens with the lists that its peers report, and applies the result to the sessions."""

    def __init__(
        self, settings: NodeSettings, shell: Shell, access: SessionAccess, sliced: BackgroundWork
    ) -> None:
        self._shell = shell
        self._access = access
        self._sliced = sliced
        self._spellings: dict[str, str] = {}
        self._secrets: dict[str, Rights] = {}
        self._own = self._newest = TokenList(0, {}, ())
        self._reports: dict[str, TokenList] = {}
        """The latest list of each peer by node name. It outlives the peer, so that a removed token stays removed."""
        self._overdue_ns: int | None = None
        """When the files must have arrived, while this node is outdated."""
        self.overdue = False
        """This node has missed a change. It logs that, reports it, and avoids leading."""
        self.lacks_client_tokens = False
        """The newest list has client tokens that this node cannot recognize."""
        self.revoked = RevokedSet(settings.stored_revoked)
        self.revoked_in_files: frozenset[str] = frozenset()
        """The trimmed secrets that this node refuses although its files have them."""
        self._in_files: tuple[str, ...] = ()
        self.load(settings)

    def load(self, settings: NodeSettings) -> None:
        """Take the tokens from this node's files. `Revocations` takes the files' list of revoked ones."""
        self._in_files = settings.secrets
        # Named tokens come last, so a secret in both lists keeps its limits.
        tokens = [*((text, FULL_RIGHTS) for text in settings.client_tokens), *settings.named_tokens]
        self._spellings = {form: parse_token(text) for text, _ in tokens for form in token_spellings(text)}
        self._secrets = {parse_token(text): rights for text, rights in tokens} or {"": FULL_RIGHTS}
        self._own = TokenList(
            settings.token_revision,
            {
                secret_id(secret): (
                    rights.name,
                    tuple(sorted(rights.prefixes)),
                    rights.max_held,
                    rights.max_waiting,
                )
                for secret, rights in self._secrets.items()
            },
            tuple(sorted({secret_id(parse_token(secret)) for secret in settings.admin_secrets})),
        )
        self._apply()

    def revoke(self, fingerprints: Iterable[str]) -> list[str]:
        """Refuse these secrets for good, and close their sessions. Return the fingerprints that are new."""
        if new := self.revoked.add(fingerprints, self._in_files):
            self._apply()
        return new

    @property
    def admits_no_client(self) -> bool:
        """Whether every client token in this node's files is revoked."""
        return self.revoked_in_files.issuperset(self._secrets)

    def report(self, *, new_link: bool) -> bytes:
        """Return the message that describes this node's files to a peer."""
        return encode_report(TokenReport(self._own, new_link))

    def receive(self, node: str, payload: bytes) -> None:
        """Apply a peer's report, or raise `msgspec.DecodeError`."""
        report, before = decode_report(payload), self._newest
        self._reports.pop(node, None)
        self._reports[node] = report.tokens
        if len(self._reports) > REPORTS_MAX:
            del self._reports[next(iter(self._reports))]
        if self._find_newest() == before:
            return
        self._apply()
        if report.new_link and self._overdue_ns is not None:
            self._become_overdue()

    def tick(self, now_ns: int) -> None:
        """Notice that a change has not arrived in time."""
        if self._overdue_ns is not None and now_ns >= self._overdue_ns:
            self._become_overdue()

    def is_current(self, node: str) -> bool:
        """Return whether a peer has reported the newest tokens."""
        return node in self._reports and self._reports[node].same_tokens(self._newest)

    def outdated_among(self, nodes: Iterable[str]) -> list[str]:
        """Return those of these peers whose latest report shows that they are outdated."""
        reported = self._reports.keys() & set(nodes)
        older = (node for node in reported if self._reports[node].revision < self._newest.revision)
        return sorted(node for node in older if not self.is_current(node))

    def admin_secret_removed(self, secret: str) -> bool:
        """Return whether a trimmed admin token of this node is revoked, or a peer's newer list lacks it."""
        if secret in self.revoked_in_files:
            return True
        return self._overdue_ns is not None and secret_id(secret) not in self._newest.admin

    def _find_newest(self) -> TokenList:
        newest = self._own
        for node in sorted(self._reports):
            if self._reports[node].revision > newest.revision:
                newest = self._reports[node]
        return newest

    def _apply(self) -> None:
        self._newest = newest = self._find_newest()
        listed = {key: Rights(*fields) for key, fields in newest.client.items()}
        accepted = self._secrets
        if newest.same_tokens(self._own):
            if self.overdue:
                self._shell.log(
                    "info", "tokens up to date", message="This node has the current tokens again."
                )
            self._overdue_ns, self.overdue = None, False
        else:
            accepted = {each: listed[secret_id(each)] for each in accepted if secret_id(each) in listed}
            if self._overdue_ns is None:
                self._overdue_ns = self._shell.elapsed_ns() + ROLLOUT_NS
        self.lacks_client_tokens = len(accepted) < len(listed)
        self.revoked_in_files = frozenset(
            parse_token(each) for each in self._in_files if self.revoked.has(each)
        )
        accepted = {each: rights for each, rights in accepted.items() if each not in self.revoked_in_files}
        revoked_ids = {secret_id(each) for each in self.revoked_in_files}
        names = {rights.name for key, rights in listed.items() if key not in revoked_ids}
        for name, sessions in self._access.load(self._spellings, accepted):
            # While the token exists, its client may have the new secret, and `auth_failed` would fail its waiters.
            self._sliced.close_later(sessions, frames.SHUTTING_DOWN if name in names else frames.AUTH_FAILED)

    def _become_overdue(self) -> None:
        if not self.overdue:
            self.overdue = True
            self._shell.log(
                "warning",
                "tokens outdated",
                message="This node missed a change of tokens. It refuses the removed ones, cannot accept the new"
                " ones, and avoids leading. `ticketing status` says how to give it its current files.",
                newer_on=sorted(node for node in self._reports if self.is_current(node)),
            )
