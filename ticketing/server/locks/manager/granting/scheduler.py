"""Chooses the next command for a key."""

from ticketing.protocol.fields import SHARED
from ticketing.server.locks.change import ANY_RENEWAL
from ticketing.server.locks.manager.granting.next_waiter import UNDECIDED, QueueFronts
from ticketing.server.locks.manager.granting.rule import GRANT, GrantRule
from ticketing.server.locks.manager.in_flight.backlogs import Backlogs, names_holder
from ticketing.server.locks.manager.in_flight.ending_grants import EndingGrants
from ticketing.server.locks.manager.in_flight.group_grants import GroupGrants
from ticketing.server.locks.manager.in_flight.key_commands import KeyCommands
from ticketing.server.locks.manager.leader_changes.pauses import Pauses
from ticketing.server.locks.manager.queues.active_keys import ActiveKeys
from ticketing.server.locks.manager.records import (
    EXTEND,
    FREEING,
    NOTHING,
    REVOKE,
    ActiveKey,
    Request,
    Waiter,
)
from ticketing.server.locks.manager.session import PROBED
from ticketing.server.locks.table.index import HeldKeys
from ticketing.server.locks.table.record import LockRecord

BATCHED_PER_SLICE = 1_024
"""How many readers or permits one slice grants behind the first of their queue."""


class KeyScheduler:
    """A key has at most one command in flight, or an end and the grants behind it. `settle` decides what is next."""

    def __init__(
        self,
        held: HeldKeys,
        keys: ActiveKeys,
        fronts: QueueFronts,
        rule: GrantRule,
        groups: GroupGrants,
        backlogs: Backlogs,
        commands: KeyCommands,
        pauses: Pauses,
        ends: EndingGrants,
    ) -> None:
        self.gate_open = False
        """The clock gate. While it is closed, no command grants a key."""
        self._held = held
        self._keys = keys
        self._controls = keys.controls
        self._fronts = fronts
        self._rule = rule
        self._groups = groups
        self._backlogs = backlogs
        self._commands = commands
        self._pauses = pauses
        self._ends = ends
        self._batched_left = BATCHED_PER_SLICE

    def begin_slice(self) -> None:
        """Renew the allowance for granting several requests on one key."""
        self._batched_left = BATCHED_PER_SLICE

    def settle(self, state: ActiveKey, now_ns: int) -> None:
        """Decide what a key does next.

        The order is: release an undelivered grant, serve the backlog in arrival order, then grant the key to
        whomever the rule chooses. Call this after anything that can change the decision. An extra call is harmless.
        """
        if state.in_flight == NOTHING:
            self._settle_idle(state, now_ns)
        if state.in_flight == FREEING:
            self._grant_behind(state, now_ns)

    def end_wait(self, waiter: Waiter, now_ns: int) -> None:
        """Time a waiter out, unless it can have a key that stayed free only because its client did not answer."""
        state = waiter.state
        if state is None:
            return  # It was granted together with a waiter behind it, whose wait ended in the same slice.
        if waiter.session.liveness >= PROBED and self.gate_open:
            for each in (*self._rule.sharers_ahead(waiter), waiter):  # Passing them would break the order.
                if not self._rule.claim_last_chance(each, now_ns):
                    break
                if each.group is None:
                    self._commands.propose_grant(state, each, now_ns)
                else:
                    self._commands.propose_group(each.group, now_ns)
        if waiter.state is not None:
            self._fronts.wait_over(waiter, now_ns)
        self._keys.drop_if_idle(state)

    def _grant_behind(self, state: ActiveKey, now_ns: int) -> None:
        """Grant what an end in flight makes room for, on each name that it frees."""
        for name in self._ends.names.get(state.key) or (state.key,):
            queue = self._keys.states.get(name)
            if queue is state:
                self._grant_next(state, now_ns)
            elif queue is not None:
                self.settle(queue, now_ns)

    def _settle_idle(self, state: ActiveKey, now_ns: int) -> None:
        keys = self._keys
        held = self._held.get(state.key)
        while not state.in_flight:
            if state.undelivered:
                progressed = self._release_undelivered(state, held, now_ns)
            elif state.backlog:
                progressed = self._serve(state, state.backlog[0], held, now_ns)
                if progressed:
                    state.backlog.popleft()
            else:
                if held is None or state.key in self._ends.leaving:
                    self._grant_next(state, now_ns)
                break
            if not progressed:
                keys.defer(state, keys.deferred_ends)
                break
        waiter = state.try_waiter
        only_revoking = held is None and state.in_flight == FREEING  # The key stays free, so the try follows.
        if waiter is not None and not only_revoking:
            # A try-acquire has now had its one attempt, unless only the budget or a pause stopped it.
            if state.in_flight or held is not None:
                self._fronts.time_out(waiter, "not_free")
            elif not self.gate_open:
                self._fronts.refuse(waiter, "busy_clock")
            elif self._controls.paused_key(waiter, state.key):
                self._fronts.refuse(waiter, "busy_paused")
            elif state.key not in self._pauses.keys and self._rule.is_held_back(waiter, state.key):
                self._fronts.time_out(
                    waiter, "not_free"
                )  # A lapsed call is ahead, which can last for seconds.
        if state.free != (held is None) and state.key not in self._ends.leaving:
            keys.set_free(state, held is None)
        if not state.in_flight:
            keys.drop_if_idle(state)

    def _release_undelivered(self, state: ActiveKey, held: LockRecord | None, now_ns: int) -> bool:
        if held is not None and held.token == state.undelivered:
            if not self.propose_end(state, held, None, now_ns):
                return False
            self._commands.count_undeliverable()
        state.undelivered = 0
        return True

    def _serve(self, state: ActiveKey, request: Request, held: LockRecord | None, now_ns: int) -> bool:
        """Answer or propose the first request of the backlog. Return False if it must be deferred."""
        if request.kind == EXTEND and request.session.ended:
            # The client is gone, so a longer lease would only block others.
            return self._commands.has_budget()
        # A request that arrived before its key joined a set goes through a barrier, and is then routed again.
        if held is not None and held.key == state.key and names_holder(request, held):
            if request.kind == EXTEND:
                return self._commands.propose_extension(state, held, request)
            return self.propose_end(state, held, request, now_ns)
        if request.kind == REVOKE:
            return self._commands.propose_void_revocation(state, request)
        self._backlogs.answer_unmatched(request)
        return True

    def _grant_next(self, state: ActiveKey, now_ns: int) -> None:
        """Grant what the rule allows on a key that is or will be free. Consecutive readers share one entry."""
        while state.first is not None or state.try_waiter is not None:
            if not self.gate_open:
                if (self._fronts.live_try_waiter(state) or state.first) and not self._groups.is_full(
                    state.key, SHARED
                ):
                    self._keys.defer(state, self._keys.deferred_grants)
                return
            waiter = self._rule.choose(state, now_ns)
            if waiter is None:
                return
            if waiter is UNDECIDED:
                proposed = False
            elif waiter.group is None:
                proposed = self._commands.propose_grant(state, waiter, now_ns)
            else:
                proposed = self._commands.propose_group(waiter.group, now_ns)
            if not proposed:
                self._keys.defer(state, self._keys.deferred_grants)
            if not proposed or state.in_flight not in (NOTHING, FREEING) or not self._batched_left:
                return  # The next slice continues a batch, because a removed group unblocks its keys.
            self._batched_left -= 1

    def propose_end(
        self,
        state: ActiveKey,
        held: LockRecord,
        request: Request | None,
        now_ns: int,
        renewal: int = ANY_RENEWAL,
    ) -> bool:
        """Propose to end `held`, with a hand-over if the next waiter can have it as it is.

        For any other waiter, the caller must settle the key. Returns False if the command has to wait.
        """
        if now_ns < self._pauses.guess_until_ns:
            self._pauses.guess_from_end(held)
        waiter = None
        if not held.plain:
            # A revocation can fail, and a permit's waiter cannot be put back. A set is never handed over.
            # Neither is a pool's permit, because a hand-over would keep its slots and its limit.
            may_hand_over = held.limit and held.keys[0] not in self._controls.pools
            if self.gate_open and may_hand_over and (request is None or request.kind != REVOKE):
                waiter = self._next_for_permit(held, now_ns)
        elif self.gate_open and state.first is not None:
            # Hot path: the rule grants a plain head, because the only holder of its only key is ending.
            waiter = self._fronts.head(state, now_ns, held)
            if (
                waiter is not None
                and waiter is not UNDECIDED
                and (
                    waiter.group
                    or self._rule.is_held_back(waiter, state.key)
                    or (state in self._keys.in_doubt and self._keys.doubts(state, waiter.session))
                )
            ):
                waiter = None
        return waiter is not UNDECIDED and self._commands.propose_end(
            state, held, waiter, request, now_ns, renewal
        )

    def _next_for_permit(self, held: LockRecord, now_ns: int) -> Waiter | None:
        queue = self._keys.states.get(held.keys[0])
        waiter = None if queue is None else self._fronts.head(queue, now_ns, held)
        if waiter is None or waiter is UNDECIDED:
            return waiter
        # A hand-over keeps the record's limit and slots.
        alike = waiter.limit == held.limit and waiter.weight == held.weight
        return waiter if alike and self._rule.decide(waiter, now_ns, held) == GRANT else None
