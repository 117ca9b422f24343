"""C calls that keep the GIL, in the worst case: each system call of the background thread costs one of them."""

import selectors
import socket
import threading
import time

import pytest

from ticketing import LeaseLost, TicketBroker
from ticketing.client.runtime import background


class Gil:
    """Moves the client's clocks one step ahead after each system call, while the server goes on."""

    def __init__(self, threaded, monkeypatch):
        self.threaded, self.passed_s, self.step_s, self.until_s = threaded, 0, 0, 0
        monkeypatch.setattr(background._Loop, "time", lambda _: self.clock() / 1e9)
        for owner, name in (
            (socket.socket, "send"),
            (socket.socket, "recv_into"),
            (selectors.DefaultSelector, "select"),
        ):
            monkeypatch.setattr(owner, name, self._slowed(getattr(owner, name)))

    def clock(self):
        return time.monotonic_ns() + self.passed_s * 10**9

    def keep(self, step_s, total_s):
        self.step_s, self.until_s = step_s, self.passed_s + total_s
        self._let_server_run()  # A keep-alive wakes the thread.
        self.threaded.wait_until(lambda: self.passed_s >= self.until_s)

    def _slowed(self, call):
        def slowed(*arguments):
            try:
                return call(*arguments)
            finally:
                if self.passed_s < self.until_s and threading.current_thread().name == "ticketing-loop":
                    self._let_server_run()
                    self.passed_s += self.step_s

        return slowed

    def _let_server_run(self):
        def serve():
            self.threaded.server.read_now()
            self.threaded.server.keep_alive()
            done.set()

        done = threading.Event()
        loop = self.threaded._loop
        # From another thread, because waking the server's loop is a system call too.
        threading.Thread(target=loop.call_soon_threadsafe, args=[serve]).start()
        assert done.wait(10)


@pytest.fixture
def gil(threaded, monkeypatch):
    return Gil(threaded, monkeypatch)


@pytest.fixture
def broker(threaded, gil):
    with TicketBroker([threaded.address], clock=gil.clock) as broker:
        assert broker.wait_ready_sync(10)
        threaded.wait_until(lambda: len(broker._runtime.shared.pool.sessions) == 2)
        yield broker


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("step_s", [1, 2, 3, 4, 5])
def test_default_lease_survives_and_no_session_is_blamed(threaded, gil, broker, caplog, step_s):
    with broker.lock("first"), broker.lock("second"):
        gil.keep(step_s, 300)
        assert not caplog.records
    assert threaded.locks.holder(b"first") is None


def test_longer_steps_are_named_and_a_longer_lease_cures_them(gil, broker, caplog):
    with (
        broker.lock("long", lease=240),
        pytest.raises(LeaseLost, match=r"GIL.*longer `lease`"),
        broker.lock("short"),
    ):
        gil.keep(16, 600)
    assert any("'short' has expired" in message for message in caplog.messages)
    assert all("GIL" in message for message in caplog.messages)


def test_stalls_are_not_blamed_for_a_lease_that_nobody_extends(gil, broker):
    with pytest.raises(LeaseLost, match=r"shorten the work$"), broker.lock("key", auto_extend=5):
        gil.keep(4, 60)


def test_connection_that_died_in_a_pause_carries_no_acquire(threaded, gil, broker, monkeypatch):
    def keep_alive_and_die():
        """A keep-alive that was sent after the pause would rightly restore the trust."""
        keep_alive()
        for session in sessions:
            session.cut()

    with broker.lock("key"):
        keep_alive, sessions = threaded.server.keep_alive, list(threaded.server.open_sessions)
        monkeypatch.setattr(threaded.server, "keep_alive", keep_alive_and_die)
        gil.keep(10, 10)
        with broker.lock("other", wait=0):
            assert threaded.server.connections > 2
