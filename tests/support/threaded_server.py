"""A fake lock server for tests that block or run their own loops."""

import asyncio
import threading
import time

from tests.support.fake_server import Server
from tests.support.lock_table import FakeLockTable
from tests.support.waiting import until_sync
from ticketing.protocol import frames


class ThreadedServer:
    """Runs a scripted server with a lock table on its own thread."""

    def __init__(self, tls=None):
        self._ready = threading.Event()
        self._loop = asyncio.new_event_loop()
        self.server = Server()
        self.server.tls = tls
        self.locks = FakeLockTable(self.server)
        self._thread = threading.Thread(target=self._run)
        self._thread.start()
        assert self._ready.wait(10)

    def _run(self):
        self._loop.run_until_complete(self.server.start())
        self._loop.call_soon(self._ready.set)
        self._keep_alive()
        self._loop.run_forever()
        self._loop.run_until_complete(self.server.stop())
        self._loop.close()

    def _keep_alive(self):
        """Write only to idle sessions, as a node does. Any such byte takes a direct connection from its caller."""
        for session in self.server.open_sessions:
            if time.monotonic() - session.sent_s > 2.5:
                session.send(frames.KEEPALIVE)
        self._loop.call_later(0.25, self._keep_alive)

    def stop(self):
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()

    @property
    def address(self):
        return self.server.address

    def wait_until(self, condition):
        until_sync(condition, within_s=10, step_s=0.001)
