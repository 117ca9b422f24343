"""Mutants of the Python library. The runs of `tests.sim.library` expose them, and each names its check."""

from functools import partial

from tests.sim.mutants.mutant import Mutant

ACQUIRE = "ticketing/client/calls/acquire.py"
CONNECTION = "ticketing/client/net/connection.py"

_mutant = partial(Mutant, judge="tests.sim.library.run", strict=True)

MUTANTS = (
    _mutant(
        "library-lease-from-reply",
        ACQUIRE,
        "conservative_end_ns(request.sent_ns, request.read_ns, request.lease, request.waited_ms)",
        "conservative_end_ns(request.read_ns, request.read_ns, request.lease, 0)",
        "the library counts a lease from the reply",
        "one holder",
    ),
    _mutant(
        "library-extension-from-reply",
        "ticketing/client/grants/lease.py",
        "self.end_ns = max(self.end_ns, request.end_ns(self.lease_s))",
        "self.end_ns = self._settings.clock() + self.lease_s * SECOND * 998 // 1000",
        "the library counts an extension from its reply",
        "a valid ticket has a grant",
    ),
    _mutant(
        "library-extends-too-late",
        "ticketing/client/grants/auto_extend.py",
        "RATE_PER_MILLE // 1500",
        "RATE_PER_MILLE // 150_000",
        "an extension starts just before the lease ends",
        "a healthy holder keeps its lease",
    ),
    _mutant(
        "library-rounds-the-token",
        "ticketing/client/ticket.py",
        "self.token = lease.token\n",
        "self.token = lease.token & ~1\n",
        "a ticket loses the last bit of its fencing token",
        "tokens rise",
    ),
    _mutant(
        "library-resends-a-lost-acquire",
        "ticketing/client/net/dispatcher.py",
        "                self._queue_cancel(request, send=True)\n                request.settle(UNANSWERED)\n",
        "                request.state = QUEUED\n                self.submit(request)\n",
        "an acquire whose session was lost is sent again, and not cancelled",
        "settled means free",
    ),
    _mutant(
        "library-keeps-an-unwanted-grant",
        ACQUIRE,
        "    elif request.outcome in GRANTS:\n        dispatcher.release_unwanted(request)\n",
        "",
        "a grant that arrives together with its caller's cancellation stays held",
        "settled means free",
    ),
    _mutant(
        "library-sends-no-unconfirmed-release",
        "ticketing/client/ticket.py",
        "        request = runtime.start_release(lease, self._let_go, loop, confirmed=False)\n",
        "        if loop is None:\n            lease.release_started = True\n            return self._let_go()\n"
        "        request = runtime.start_release(lease, self._let_go, loop, confirmed=False)\n",
        "blocking code with `confirm_release=False` leaves its key to expire",
        "no key stays held",
    ),
    _mutant(
        "library-cancel-outlasts-the-wait",
        "ticketing/client/calls/lock_call.py",
        "end_ns = self._deadline_ns + GRACE_NS  #",
        "end_ns = self._deadline_ns + 3 * GRACE_NS  #",
        "a call waits for the cancel of a lost request for a second too long",
        "a wait ends on time",
    ),
    _mutant(
        "library-stall-is-the-round-trip",
        "ticketing/client/net/greeting.py",
        "min(responded_ns - dialled_ns, now - responded_ns, STEP_NS)",
        "min(now - responded_ns, STEP_NS)",
        "a stall in the handshake counts as the round trip, and lengthens every grace period",
        "a wait ends on time",
    ),
    _mutant(
        "library-trusts-a-frozen-handshake",
        "ticketing/client/net/pool.py",
        "session.health.doubt_at_next_check()",
        "pass",
        "a handshake that waited through a freeze shows that its connection is alive",
        "no acquire on a session in doubt",
    ),
    _mutant(
        "library-never-redials",
        CONNECTION,
        "        self._pending = self._loop.call_later(pause, self._dial_unless_focused)\n",
        "        self._pending = None\n",
        "a lost connection is never opened again",
        "every broker works again",
    ),
    _mutant(
        "library-redials-slowly",
        "ticketing/client/net/redial.py",
        "FAST_PAUSE_S = 0.05",
        "FAST_PAUSE_S = 1.0",
        "behind a load balancer, the search for a new leader is 20 times slower",
        "a redial is on time",
    ),
    _mutant(
        "library-settles-a-cancelled-call",
        "ticketing/client/net/requests.py",
        "        if not self.future.done():\n            self.future.set_result(outcome)\n",
        "        self.future.set_result(outcome)\n",
        "a call that was just cancelled gets a result",
        "only documented errors",
    ),
    _mutant(
        "library-reads-a-cancelled-dial",
        CONNECTION,
        "        if task.cancelled():  #",
        "        if False:  #",
        "a callback asks a cancelled dial for its result",
        "no error reaches a loop",
    ),
)
