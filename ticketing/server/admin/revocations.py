"""The routes that list and revoke secrets. design/revocation.md#who-may-revoke has the rules."""

import hmac
from collections.abc import Callable, Collection
from typing import Annotated

import msgspec
from aiohttp import web

from ticketing.common.inputs.values import parse_token
from ticketing.protocol.reports.revocations import Fingerprint, Revoked, proof
from ticketing.server.admin.access import Caller, require_full_admin
from ticketing.server.admin.commands import CommandBody, CommandRunner, Result, await_callback
from ticketing.server.admin.messages import ApiError, json_response, read_body, read_query
from ticketing.server.node.clients.revoked import fingerprints_of
from ticketing.server.node.errors import CannotError
from ticketing.server.node.management.status import as_json
from ticketing.server.node.settings import NodeSettings
from ticketing.server.shell.node_api import NodeApi
from ticketing.server.shell.settings import ServerSettings

Proofs = Annotated[tuple[str, ...], msgspec.Meta(max_length=8)]


class RevocationBody(CommandBody):
    """The body of `POST /v1/revocations`."""

    proofs: Annotated[dict[Fingerprint, Proofs], msgspec.Meta(min_length=1, max_length=100)]
    """The fingerprints to revoke. One of each fingerprint's proofs must be right."""
    everywhere: bool = False
    """Wait for every node, and not only for a majority."""


class RevocationRoutes:
    """Serves `/v1/revocations`."""

    def __init__(
        self, node: NodeApi, commands: CommandRunner, settings: Callable[[], ServerSettings]
    ) -> None:
        self._node = node
        self._commands = commands
        self._settings = settings

    def add_to(self, router: web.UrlDispatcher) -> None:
        """Register the routes."""
        router.add_get("/v1/revocations", self._list)
        router.add_post("/v1/revocations", self._revoke)

    async def _list(self, request: web.Request) -> web.Response:
        require_full_admin(request, self._settings())
        read_query(request)
        return json_response(Revoked(tuple(sorted(self._node.revocations.fingerprints))))

    async def _revoke(self, request: web.Request) -> web.Response:
        body = await read_body(request, RevocationBody)

        async def action() -> Result:
            settings, revocations = self._settings(), self._node.revocations
            caller = require_full_admin(request, settings)
            for wanted, proofs in body.proofs.items():
                _check_proofs(settings.node, wanted, proofs)
            self._keep_access(settings.node, caller, body.proofs)
            return as_json(
                await await_callback(
                    lambda done: revocations.revoke(body.proofs, done, everywhere=body.everywhere)
                )
            )

        return await self._commands.run(request, body, action, repeatable=True)

    def _keep_access(self, settings: NodeSettings, caller: Caller, wanted: Collection[str]) -> None:
        def goes(secret: str) -> bool:
            return not fingerprints_of(secret).isdisjoint(wanted)

        if any(goes(each) for each in settings.admin_secrets if parse_token(each) == caller.secret):
            message = (
                "an admin token cannot revoke itself; replace it with `ticketing token rotate --kind admin`"
            )
            raise CannotError("no_revocation", message, reason="own_token")
        working = [each for each in settings.client_tokens if not self._node.is_revoked(each)]
        if working and all(map(goes, working)):
            message = "no client token with full rights would be left; first run `ticketing token add`"
            raise CannotError("no_revocation", message, reason="last_token")


def _check_proofs(settings: NodeSettings, wanted: str, proofs: Proofs) -> None:
    own = (parse_token(each).encode() for each in settings.secrets if wanted in fingerprints_of(each))
    right = [proof(key, wanted).encode() for key in (*settings.peer_secrets, *own)]
    if not any(hmac.compare_digest(given.encode(), each) for given in proofs for each in right):
        raise ApiError(
            403,
            "denied",
            "an admin token alone cannot revoke a secret, so nothing was changed",
            "run `ticketing token remove` in a cluster directory that has the nodes' peer secret",
        )
