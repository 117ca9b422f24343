"""Write `record.json` and `floor.json`. See docs/reference/state-files.md.

Invariant: a leader starts a grant only while its next fencing token is below the mark in its `floor.json`.
"""

from collections.abc import Callable

import msgspec

from ticketing.common.units import MS
from ticketing.protocol.fields import TOKEN_LIMIT
from ticketing.server.node.bootstrap.covers import OwnCover
from ticketing.server.node.shell import Shell
from ticketing.server.node.state.initial import InitialState, stored_mark
from ticketing.server.node.state.local import LocalProcess
from ticketing.server.node.state.replicated import DomainInfo
from ticketing.server.node.state_files import FLOOR, RECORD

TOKENS_RESERVED = 1 << 19
"""How far the mark runs ahead of the next fencing token. It is raised again when half of that is used."""


class DomainRecords:
    """Records which domain this node takes part in, and the high-water mark of its fencing tokens."""

    def __init__(
        self, local: LocalProcess, shell: Shell, cover: OwnCover, begin_iteration: Callable[[], int]
    ) -> None:
        self._local = local
        self._shell = shell
        self._cover = cover
        self._begin_iteration = begin_iteration
        self._highest_recorded = local.settings.earlier_first_token
        self._highest_formed = local.settings.earlier_formed_token
        self._mark = stored_mark(local.settings, shell.wall_ns() // MS)
        self._writes = 0
        self._synced_mark, self._majority_mark = 0, TOKEN_LIMIT
        self.stored_mark = 0
        """The mark that this process has synced, and with covers a majority too."""

    @property
    def mark(self) -> int:
        """The value that the fencing tokens of a later domain must exceed."""
        return max(self._mark, self._highest_recorded)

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

    def reserve_tokens(self, next_token: int) -> None:
        """Keep the mark just ahead of a member's table. Followers do so too, in case the leader's disk is lost.

        The mark can fall here: the table is above every earlier token, so it replaces an estimate.
        """
        if not self._writes and not TOKENS_RESERVED // 2 <= self._mark - next_token <= TOKENS_RESERVED:
            self._mark = next_token + TOKENS_RESERVED
            self._store_floor(lambda: None)

    def limit_tokens(self, mark: int) -> None:
        """Take the mark that the covers of a majority guarantee."""
        self._majority_mark = mark
        self._set_synced(self._synced_mark)

    def _set_synced(self, mark: int) -> None:
        self._synced_mark, self.stored_mark = mark, min(mark, self._majority_mark)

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
        if self._cover.stored is not None:
            record["directory"] = str(self._cover.directory)  # Any other record voids the cover.
        content = msgspec.json.encode(record)
        self._highest_recorded = max(self._highest_recorded, domain.first_token)
        self._mark = max(self._mark, domain.first_token + TOKENS_RESERVED)
        # Write the floor first: a floor without a record is harmless, but a record needs its floor.
        self._store_floor(lambda: self._shell.store(RECORD, content, lambda: done(self._begin_iteration())))

    def _store_floor(self, done: Callable[[], None]) -> None:
        mark = self._mark
        floor = {
            "first_token": str(self._highest_recorded),
            "formed": str(self._highest_formed),
            "mark": str(mark),
        }

        def stored() -> None:
            self._writes -= 1
            self._set_synced(min(mark, self._mark))
            done()

        self._writes += 1
        self._set_synced(min(self._synced_mark, mark))
        self._shell.store(FLOOR, msgspec.json.encode(floor), stored)
