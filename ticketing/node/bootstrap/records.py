"""Write `record.json` and `floor.json`. See docs/reference/state-files.md."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from ticketing.node.shell import Shell
from ticketing.node.state.initial import TOKENS_PER_S, InitialState
from ticketing.node.state.local import LocalProcess
from ticketing.node.state.replicated import DomainInfo
from ticketing.node.state_files import FLOOR, RECORD


class DomainRecords:
    """Records which domain this node takes part in, and the fencing token floor for later domains."""

    def __init__(self, local: LocalProcess, shell: Shell, begin_iteration: Callable[[], int]) -> None:
        self._local = local
        self._shell = shell
        self._begin_iteration = begin_iteration
        self._highest_recorded = local.settings.earlier_first_token
        self._highest_formed = local.settings.earlier_formed_token

    def store_initial(self, initial: InitialState, done: Callable[[int], None]) -> None:
        """Durably record a proposed domain, then call `done` with the time."""
        node_id = initial.member(self._local.spec.name).node_id
        self._store(initial, node_id, initial.permit, done)

    def store_joined(self, domain: DomainInfo, node_id: int, done: Callable[[int], None]) -> None:
        """Durably record a running domain that has accepted this process, then call `done` with the time."""
        self._highest_formed = max(self._highest_formed, domain.first_token)
        self._store(domain, node_id, "", done)

    def formed(self, first_token: int) -> None:
        """Record that a proposed domain now exists."""
        self._highest_formed = max(self._highest_formed, first_token)
        self._store_floor(lambda: None)

    def raise_floor(self, next_token: int) -> None:
        """Keep a standalone node's floor close to its fencing tokens.

        If the wall clock is set back, the next start begins only `TOKENS_PER_S` above the floor.
        """
        if next_token - self._highest_recorded > TOKENS_PER_S // 2:
            self._highest_recorded = next_token
            self._store_floor(lambda: None)

    def _store(
        self, domain: InitialState | DomainInfo, node_id: int, permit: str, done: Callable[[int], None]
    ) -> None:
        record = {
            "domain": domain.domain_id,
            "first_token": str(domain.first_token),
            "place": self._local.spec.name,
            "node_id": str(node_id),
            "incarnation": str(self._local.incarnation),
            "formed_ms": domain.formed_wall_ms,
            "permit": permit,
        }
        content = msgspec.json.encode(record)
        self._highest_recorded = max(self._highest_recorded, domain.first_token)
        # Write the floor first: a floor without a record is harmless, but a record needs its floor.
        self._store_floor(lambda: self._shell.store(RECORD, content, lambda: done(self._begin_iteration())))

    def _store_floor(self, done: Callable[[], None]) -> None:
        floor = {"first_token": str(self._highest_recorded), "formed": str(self._highest_formed)}
        self._shell.store(FLOOR, msgspec.json.encode(floor), done)
