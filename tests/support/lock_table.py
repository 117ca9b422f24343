"""A minimal lock table that answers a scripted server's requests."""

from collections import deque

from tests.support.fake_server import Request
from ticketing.protocol import frames


class FakeLockTable:
    """Grants in FIFO order and drops the waiters of closed sessions. Leases never expire."""

    def __init__(self, server):
        self._held: dict[bytes, tuple[int, int]] = {}
        self._queues: dict[bytes, deque[Request]] = {}
        self._cancelled: set[int] = set()
        self._token = 0
        server.answer = self._answer

    def holder(self, key):
        """The token that holds the key."""
        held = self._held.get(key)
        return held[0] if held is not None else None

    def waiting(self, key):
        # Copy first, because the server's thread may change the queue.
        return sum(not request.session.lost for request in list(self._queues.get(key, ())))

    def free(self, key):
        if key in self._held:
            self._hand_over(key)

    def _answer(self, request):
        key = request.key
        if request.opcode == frames.Q:
            if request.ident in self._cancelled:
                request.timeout()
            elif key not in self._held:
                self._grant(request)
            elif request.wait == 0:
                request.timeout()
            else:
                self._queues.setdefault(key, deque()).append(request)
        elif request.opcode == frames.RELEASE:
            if self.holder(key) == request.ident:
                self._hand_over(key)
                request.released()
            else:
                request.not_held()
        elif request.opcode == frames.EXTEND:
            if self.holder(key) == request.ident:
                request.extended()
            else:
                request.not_held()
        else:
            assert request.opcode == frames.CANCEL, request
            self._cancel(request)

    def _cancel(self, request):
        key, owner = request.key, request.ident
        self._cancelled.add(owner)
        queue = self._queues.get(key, deque())
        found = [waiter for waiter in queue if waiter.ident == owner]
        for waiter in found:
            queue.remove(waiter)
            if waiter.session is not request.session and not waiter.session.lost:
                waiter.timeout()
        if key in self._held and self._held[key][1] == owner:
            self._hand_over(key)
            request.released()
        elif found:
            request.released()
        else:
            request.not_held()

    def _grant(self, request):
        self._token += 1
        self._held[request.key] = (self._token, request.ident)
        request.grant(self._token)

    def _hand_over(self, key):
        del self._held[key]
        queue = self._queues.get(key, deque())
        while queue:
            request = queue.popleft()
            if not request.session.lost:
                self._grant(request)
                return
