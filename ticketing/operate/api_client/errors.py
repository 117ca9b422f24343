"""The error that admin API calls raise. Importing this module is cheap and needs only the standard library."""

import re
from typing import Any
lazy import ssl

from ticketing.common.advice import Prose, cmd, joined

DNS_HINT = (
    "check the name servers in /etc/resolv.conf and the configured host names; "
    "under Compose or Kubernetes, a node's name resolves only while its container runs"
)
RENEW_HINT = (
    "run "
    + cmd.CERT_ROTATE
    + ", or under your own CA, renew the certificate there; "
    + cmd.CERT_SHOW
    + " says what to do if the CA itself expires"
)
AGENT_HINT = "check the agent that renews the certificate on that host (see docs/operations/company-ca.md)"
EXPIRED_HINT = RENEW_HINT + "; if the dates are valid, check this machine's clock"


class AdminError(Exception):
    """An admin API request failed.

    Attributes:
        code: An error code of the API, or one of the client's own: `unreachable` (no response), `tls` (the handshake
            failed) or `not_an_admin_plane` (the response is not from an admin API).
        detail: The message without the `address` that precedes it.
        hint: What to do next. It may be empty.
        leader: With `not_leader`, the name and addresses of the leader, if the node knows them.
        reason: Why a membership command was refused, as a stable value.

    """

    def __init__(
        self,
        code: str,
        message: Prose,
        hint: Prose = "",
        leader: dict[str, Any] | None = None,
        reason: str = "",
        *,
        address: str = "",
    ) -> None:
        super().__init__(f"{address}: " + message if address else message)
        self.detail = message
        self.code = code
        self.hint = hint
        self.leader = leader
        self.reason = reason

    @property
    def refused(self) -> bool:
        """Whether authentication failed, the token does not allow the request, or the node is another cluster's."""
        return self.code in ("unauthorized", "denied", "tls", "other_cluster")


class OtherClusterError(AdminError):
    """A node has another cluster ID than the command expects. The code is `other_cluster`."""

    def __init__(self, address: str, theirs: str, ours: str) -> None:
        super().__init__(
            "other_cluster",
            f"the node belongs to cluster {theirs}, but this command uses cluster {ours}",
            "correct the node's address in admin.toml, or pass the other cluster's directory with --config;"
            " two clusters on one host need different ports",
            address=address,
        )


class NameNotResolvedError(AdminError):
    """A node's host name could not be resolved, which says nothing about the node. The code is `unreachable`."""


class NotListeningError(AdminError):
    """A node's host refused the connection, so the node is not running there. The code is `unreachable`."""


class CertificateExpiredError(AdminError):
    """A node's certificate or its CA has expired. The code is `tls`."""


def tls_reason(error: ssl.SSLError) -> str:
    """Return why a handshake failed, without OpenSSL's error numbers and source lines."""
    return getattr(error, "verify_message", "") or (error.reason or str(error)).replace("_", " ").lower()


def with_commands(text: str) -> Prose:
    """Return a text that a node sent, with its commands as values. A node cannot know how the operator selects it."""
    pieces = re.split(r"`ticketing ([^`\n]+)`", text)
    return joined("", (cmd.parse(piece) if index % 2 else piece for index, piece in enumerate(pieces)))
