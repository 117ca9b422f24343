"""Mutants of pools, pauses and their document. Only the family with controls can catch them."""

from tests.sim.mutants.mutant import Mutant

MANAGER = "ticketing/server/locks/manager/"
STORE = "ticketing/server/node/management/control_store.py"
STANDALONE = ("lapsed-call-loses-its-position",)
"""The mutants that need a call of 255 s, which only runs of a single node have."""

MUTANTS = (
    Mutant(
        "paused-key-granted",
        MANAGER + "granting/rule.py",
        "(self._controls.any_pause and self._controls.pause_of(key) is not None)",
        "False",
        "a waiter is granted a paused key",
        "a paused key is not granted",
        strict=True,
    ),
    Mutant(
        "paused-key-handed-over",
        MANAGER + "granting/scheduler.py",
        "or self._rule.is_held_back(waiter, state.key)",
        "or state.key in self._pauses.keys",
        "a release hands a paused key to the next waiter",
        "a paused key is not granted",
        strict=True,
    ),
    Mutant(
        "disabled-slot-granted",
        MANAGER + "in_flight/group_grants.py",
        "tuple(pool.disabled),",
        "(),",
        "the lock table does not learn which slots are disabled",
        "a disabled slot is not granted",
        strict=True,
    ),
    Mutant(
        "lowered-pool-overbooked",
        MANAGER + "in_flight/group_grants.py",
        "smallest = self._controls.pools[",
        "smallest = SHARED or self._controls.pools[",
        "holders of slots above a lowered limit do not count",
        "a pool keeps its limit",
        strict=True,
    ),
    Mutant(
        "confirmed-change-lost",
        STORE,
        "        if self._local.controls.is_written:\n            self._send(",
        "        if False:\n            self._send(",
        "a new link does not begin with the controls, so a node that missed a change can lead without it",
        "a leader has every confirmed change",
        strict=True,
    ),
    Mutant(
        "vote-passes-the-controls",
        STORE,
        "self._peers.send_or_close(",
        "self._peers.send(",
        "a full link drops the controls and stays open",
        "a leader has every confirmed change",
        strict=True,
    ),
    Mutant(
        "change-confirmed-by-one-disk",
        STORE,
        "won = outcome(raft.configuration, votes) is Vote.WON",
        "won = any(votes.values())",
        "a change is confirmed once any voter has stored it",
        "a majority stores a confirmed change",
        strict=True,
    ),
    Mutant(
        "change-passes-a-grant",
        STORE,
        "won and member.state.applied_index >= change.last_index",
        "won",
        "a change is confirmed while an earlier grant is still in flight",
        "no grant is in flight behind a confirmed change",
        strict=True,
    ),
    Mutant(
        "resumed-key-stays-idle",
        MANAGER + "manager.py",
        "self._to_review = list(self.keys.states.values())",
        "pass",
        "the waiters of a key are not looked at when its pause ends",
        "no stuck request",
    ),
    Mutant(
        "lapsed-call-loses-its-position",
        MANAGER + "granting/next_waiter.py",
        "self._renewals.keep(waiter, now_ns)",
        "pass",
        "later calls pass a long call between two of its requests",
        "a lapsed call keeps its position",
        strict=True,
    ),
)
