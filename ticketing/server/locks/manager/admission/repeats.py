"""Handles an acquire whose owner already waits for the key, or is being granted it.

An *owner* is the random id that a client gives one acquire. The owner appears a second time if the client loses its
connection and sends the request again:

    1. The client asks for a key, and the leader proposes the grant.
    2. The connection breaks before the reply.
    3. The client asks again on a new session, under the same owner.

If the leader treated the repeat as a new request, it would queue behind its own grant, of which the client has never
heard. Giving that grant to every request with the same owner would be worse. With the 0.3.0 client, two processes
can send the same owner after a fork, and both would then hold the key.

A repeat therefore takes a grant over only if the earlier request's session has ended:

- A grant that is still in flight has reached no client, so it simply goes to the repeat.
- A grant that is already held may have been read, and a holder outlives its session. So the repeat queues.

If the earlier session still looks alive, the repeat is admitted like any other request. That session may be dead
without our knowing, so the node *probes* it: it writes a keep-alive, which makes a broken connection fail soon.
"""

from ticketing.server.locks.manager.in_flight.key_commands import KeyCommands
from ticketing.server.locks.manager.queues.active_keys import ActiveKeys
from ticketing.server.locks.manager.queues.wait_queue import WaitQueues
from ticketing.server.locks.manager.records import ActiveKey, Waiter
from ticketing.server.locks.manager.session import ManagerSession


class Repeats:
    """A repeat takes over the earlier request's grant if that session has ended. Otherwise the session is probed."""

    def __init__(
        self, keys: ActiveKeys, waiters: WaitQueues, commands: KeyCommands, probes: list[ManagerSession]
    ) -> None:
        self.probes = probes
        self._keys = keys
        self._waiters = waiters
        self._commands = commands

    def may_take_over(self, waiter: Waiter, key: bytes) -> bool:
        """Return whether the request may take over a grant that its quota already counts."""
        state = self._keys.states.get(key)
        return state is not None and state.grantee is not None and state.grantee.owner_id == waiter.owner_id

    def take_over(self, waiter: Waiter, state: ActiveKey) -> bool:
        """Give the request its owner's earlier grant. Return False if it must be admitted like any other."""
        grantee = state.grantee
        if grantee is not None and grantee.owner_id == waiter.owner_id:
            if grantee.session.ended and grantee.lease == waiter.lease:
                self._commands.take_over(state, waiter)
                return True
            self._probe(grantee.session, waiter)
            self._keys.watch(state, grantee.session)
        if waiter.owner_id in self._waiters.by_owner:
            newest = self._waiters.newest_of_owner(waiter.owner_id)
            if newest is not None and newest.state is state:
                self._probe(newest.session, waiter)
        return False

    def _probe(self, older: ManagerSession, waiter: Waiter) -> None:
        """Request a keep-alive for a session whose owner has reappeared on another one: it may be dead."""
        if older is not waiter.session and not older.ended and self.probes[-1:] != [older]:
            self.probes.append(older)
