"""Read and change the operator's controls through the leader."""

from ticketing.common.advice import cmd
from ticketing.operate.api_client.client import AdminAccess
from ticketing.operate.api_client.errors import AdminError
from ticketing.operate.api_client.leader import LeaderClient
from ticketing.protocol.reports.controls import Change, Changed, ControlList
from ticketing.protocol.reports.models import parse

PATH = "/v1/controls"


def request_body(change: Change) -> dict[str, object]:
    """Return the body that asks for a change, without its id."""
    fields = {name: value for name, value in change._asdict().items() if value is not None}
    return fields if change.prefix else {name: fields[name] for name in fields if name != "prefix"}


def fetch_controls(access: AdminAccess) -> ControlList:
    """Return all pools and pauses, or raise `AdminError`. A leader of 2.0 has none."""
    try:
        return parse(ControlList, LeaderClient(access).get(PATH))
    except AdminError as error:
        if error.code != "not_found":
            raise
        return ControlList()


def change_controls(access: AdminAccess, change: Change) -> Changed:
    """Make a change, and return once a majority of the nodes has stored it. Raises `AdminError`."""
    try:
        return parse(Changed, LeaderClient(access).post(PATH, request_body(change)))
    except AdminError as error:
        if error.code != "not_found":
            raise
        message = "a node still runs 2.0, which has no pools or pauses"
        raise AdminError("no_control", message, "upgrade every node, and run " + cmd.FINISH_UPGRADE) from None
