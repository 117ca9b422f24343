"""Find the applications that will not learn the addresses that a change brings."""

from collections.abc import Iterator

from ticketing.common.advice import Prose, cmd
from ticketing.common.inputs.addresses import is_loopback, parse_address
from ticketing.operate.api_client.client import AdminAccess
from ticketing.operate.api_client.errors import AdminError
from ticketing.operate.api_client.keys import with_token_name
from ticketing.operate.api_client.leader import SCAN_S, LeaderClient
from ticketing.operate.console.cells import text
from ticketing.operate.console.words import listed
from ticketing.operate.membership.model import Change, Facts
from ticketing.protocol.reports.models import CLIENTS_MAX, Client, ClientList, parse

NAMES_SHOWN = 10


def warnings_before(change: Change, facts: Facts, access: AdminAccess) -> Iterator[Prose]:
    """Say which applications need the new `client.toml`, and why. This asks the leader for its clients."""
    present = {spec.client for spec in facts.nodes.nodes}
    added = {spec.client for spec in change.add} - present
    if not (added or change.remove) or not facts.statuses:
        return
    on_loopback = all(is_loopback(parse_address(each).host) for each in present | added if each)
    follows_leader = on_loopback or any(status.process.tls for status in facts.statuses)
    if not follows_leader:
        why: Prose = "the cluster has no TLS"
    elif not any(status.cluster_id for status in facts.statuses):
        why = "the cluster has no ID until you run " + cmd.FINISH_UPGRADE
    else:
        why = ""
    connected = _connected(facts, access)
    unaware = [client for client in connected or () if why or not client.learns_members]
    if change.remove:
        advice = "; give them a current client.toml before the nodes leave"
    elif follows_leader:
        advice = "; give them the new client.toml before you stop or replace another node"
    else:  # A new node may lead as soon as it votes.
        advice = f"; add {listed(sorted(added))} to their addresses first, and give them the new client.toml afterwards"
    if why:
        now = f". These are connected now: {_names(unaware)}" if unaware else ""
        yield "applications cannot learn the nodes' addresses, because " + why + advice + now
    elif unaware:
        problem = "these applications will not learn the new addresses, probably because they use a library before 3.0"
        yield f"{problem}: {_names(unaware)}{advice}"
    elif connected is None:
        yield (
            "no leader lists the applications; those with a library before 3.0 do not learn new addresses"
            + advice
        )


def _connected(facts: Facts, access: AdminAccess) -> list[Client] | None:
    """Return None if the leader does not answer, which must not stop a replacement."""
    if facts.sighting.leader is None:
        return None
    try:
        body = LeaderClient(access).get(f"/v1/clients?limit={CLIENTS_MAX}", within_s=SCAN_S)
    except AdminError:
        return None
    return [client for client in parse(ClientList, body).clients if client.sessions]


def _names(clients: list[Client]) -> str:
    names = sorted(
        f"{text(with_token_name(each.name or 'an unnamed client', each.token_name))} ({text(each.address)})"
        for each in clients
    )
    more = len(names) - NAMES_SHOWN
    return listed([*names[:NAMES_SHOWN], *([f"{more:,} more"] if more > 0 else [])])
