"""The routes that read and change the operator's controls."""

from typing import Annotated

import msgspec
from aiohttp import web

from ticketing.protocol.fields import PERMITS_MAX, key_problem, note_problem
from ticketing.protocol.reports.controls import PAUSE_S_MAX, Action, Change
from ticketing.server.admin.commands import CommandBody, CommandRunner, Result, await_callback, operator_of
from ticketing.server.admin.messages import ApiError, bad_request, json_response, read_body, read_query, utf8
from ticketing.server.node.management.status import as_json
from ticketing.server.shell.node_api import NodeApi

TIMEOUT_S = 10.0
_FIELDS = {
    Action.SET: ({"limit"}, set()),
    Action.REMOVE: (set(), set()),
    Action.DISABLE: ({"slot"}, set()),
    Action.ENABLE: ({"slot"}, set()),
    Action.PAUSE: (set(), {"prefix", "for_s"}),
    Action.RESUME: (set(), {"prefix"}),
}
"""The required and the optional fields of each action."""


class ControlBody(CommandBody):
    """The body of `POST /v1/controls`."""

    action: Action
    key: str
    prefix: bool | None = None
    limit: Annotated[int, msgspec.Meta(ge=1, le=PERMITS_MAX)] | None = None
    slot: Annotated[int, msgspec.Meta(ge=0, lt=PERMITS_MAX)] | None = None
    for_s: Annotated[float, msgspec.Meta(ge=1, le=PAUSE_S_MAX)] | None = None


class ControlRoutes:
    """Serves `/v1/controls`."""

    def __init__(self, node: NodeApi, commands: CommandRunner) -> None:
        self._node = node
        self._commands = commands

    def add_to(self, router: web.UrlDispatcher) -> None:
        """Register the routes."""
        router.add_get("/v1/controls", self._list)
        router.add_post("/v1/controls", self._change)

    async def _list(self, request: web.Request) -> web.Response:
        read_query(request)
        return json_response(as_json(self._node.controls.listing()))

    async def _change(self, request: web.Request) -> web.Response:
        body = await read_body(request, ControlBody)
        change, who = _checked(body), operator_of(request)

        async def action() -> Result:
            outcome = await await_callback(
                lambda done: self._node.controls.change(change, who, done), TIMEOUT_S
            )
            if outcome is None:
                raise ApiError(
                    503,
                    "indeterminate",
                    "the change may or may not be in force, because a majority of the nodes has not stored it",
                    "check the nodes and their disks with `ticketing status`, and repeat the command",
                )
            return as_json(outcome)

        return await self._commands.run(request, body, action)


def _checked(body: ControlBody) -> Change:
    required, optional = _FIELDS[body.action]
    given = {name for name in ("prefix", "limit", "slot", "for_s") if getattr(body, name) is not None}
    if missing := required - given:
        raise bad_request(f"the action {body.action} needs {missing.pop()}")
    if extra := given - required - optional:
        raise bad_request(f"the action {body.action} takes no {min(extra)}")
    if problem := key_problem(utf8("key", body.key)):
        raise bad_request(problem)
    if note_problem(body.reason):
        raise bad_request("the reason must be one line of at most 256 bytes, because callers are shown it")
    if body.action in (Action.PAUSE, Action.DISABLE) and not body.reason.strip():
        raise bad_request(f"the action {body.action} needs a reason, which callers are shown")
    return Change(body.action, body.key, body.reason, bool(body.prefix), body.limit, body.slot, body.for_s)
