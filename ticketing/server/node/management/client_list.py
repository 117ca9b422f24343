"""`GET /v1/clients`: who is connected, and how much each client holds and waits for.

A grant outlives its session, so only the client's name and its token's name tie the two together.
"""

from collections import Counter
from contextlib import closing
from heapq import merge
from itertools import islice
from typing import Any

from msgspec.structs import replace

from ticketing.protocol.reports.models import CLIENTS_MAX, Client, is_named
from ticketing.server.locks.table.record import LockRecord
from ticketing.server.locks.token_names import split_label
from ticketing.server.node.leader.transitions import Leadership
from ticketing.server.node.management.preconditions import require_leader, require_same_term
from ticketing.server.node.management.scans import SLICE, Scan, grant_slices
from ticketing.server.node.management.status import as_json
from ticketing.server.node.session import ClientSession
from ticketing.server.node.state.local import LocalProcess

REMOTES_MAX = 8


class _Totals:
    """The rows of up to `CLIENTS_MAX` clients whose name has the words `holder`."""

    def __init__(self, holder: str) -> None:
        self._holder = holder
        self.rows: dict[tuple[str, str], Client] = {}
        self.overflowed = False

    def add_session(self, session: ClientSession, waiting: int) -> None:
        if row := self._row(session.name, session.rights.name):
            self.rows[session.name, session.rights.name] = replace(
                row,
                remotes=(*row.remotes, session.remote)[:REMOTES_MAX],
                sessions=row.sessions + 1,
                waiting=row.waiting + waiting,
                learns_members=session.learns_members and (row.learns_members or not row.sessions),
            )

    def add_grants(self, records: list[LockRecord]) -> None:
        for label, count in Counter([held.label for held in records if self._holder in held.label]).items():
            name, _, token_name = split_label(label)
            if row := self._row(name, token_name):
                self.rows[name, token_name] = replace(row, locks=row.locks + count)

    def _row(self, name: str, token_name: str) -> Client | None:
        row = self.rows.get((name, token_name))
        if row is None and is_named(name, self._holder):
            self.overflowed = len(self.rows) >= CLIENTS_MAX
            return None if self.overflowed else Client(name, token_name or None)
        return row


def list_clients(
    local: LocalProcess, leadership: Leadership, sessions: list[ClientSession], holder: str, limit: int
) -> Scan[dict[str, Any]]:
    """Return the first `limit` clients, ordered by their locks, their waiting requests and their name."""
    manager, totals = require_leader(local, leadership).lock_manager, _Totals(holder)
    for start in range(0, len(sessions), SLICE):
        for session in sessions[start : start + SLICE]:
            if not session.ended:
                totals.add_session(session, manager.waiting_of(session))
        yield
    with closing(grant_slices(local)) as slices:
        for records in slices:
            totals.add_grants(records)
            yield
    require_same_term(local, leadership, manager)
    rows, runs = iter(totals.rows.values()), []
    while run := sorted(islice(rows, SLICE), key=_rank):
        runs.append(run)
        yield
    ranked = islice(merge(*runs, key=_rank), limit)
    clients: list[dict[str, Any]] = []
    while run := list(islice(ranked, SLICE)):
        clients += map(as_json, run)
        yield
    return {"clients": clients, "more": totals.overflowed or len(totals.rows) > limit}


def _rank(client: Client) -> tuple[int, int, str]:
    return -client.locks, -client.waiting, client.name
