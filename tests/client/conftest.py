import asyncio
import contextlib
from typing import Any

import pytest

from tests.support.fake_server import FakeClock, Server, run_pending
from tests.support.threaded_server import ThreadedServer
from ticketing.client import TicketBroker
from ticketing.client.grants.holdings import _entries, _holdings
from ticketing.client.system.reporter import flush_reports


@pytest.fixture(autouse=True)
async def no_leaks():
    """Fail the test on an unhandled exception or a leaked task."""
    loop = asyncio.get_running_loop()
    unhandled: list[dict[str, Any]] = []
    loop.set_exception_handler(lambda _, context: unhandled.append(context))
    yield
    await run_pending()
    flush_reports()  # or they would appear in the next test's log
    left = [task for task in asyncio.all_tasks() if task.get_name().startswith("ticketing")]
    assert not left
    assert not unhandled


@pytest.fixture(autouse=True)
def own_holdings():
    """Blocking tests share the main thread's context, so hide the tickets that earlier ones have not released."""
    holdings, entries = _holdings.set({}), _entries.set(())
    yield
    _holdings.reset(holdings)
    _entries.reset(entries)


@pytest.fixture
def caplog(caplog):
    """The client logs from a thread, so wait for it before each look at the log."""

    class Flushed:
        def __getattr__(self, name):
            flush_reports()
            return getattr(caplog, name)

        @contextlib.contextmanager
        def at_level(self, *arguments, **options):
            with caplog.at_level(*arguments, **options):
                yield
                flush_reports()  # the restored level would drop the records that are still queued

    return Flushed()


@pytest.fixture
async def clock(monkeypatch):
    # The background thread runs on real time, and would mistake a clock jump for a stalled loop.
    monkeypatch.setattr("ticketing.client.runtime.fast_path.SUPERVISE_S", 3600)
    return FakeClock()


@pytest.fixture
async def new_server(no_leaks, steady_brokers):
    servers: list[Server] = []

    async def make(**options):
        server = Server()
        for name, value in options.items():
            assert hasattr(server, name), name
            setattr(server, name, value)
        await server.start()
        servers.append(server)
        return server

    yield make
    for server in servers:
        await server.stop()


@pytest.fixture
async def new_broker(new_server, clock):
    brokers: list[TicketBroker] = []

    def make(*servers, **options):
        broker = TicketBroker([server.address for server in servers], clock=clock.now_ns, **options)
        brokers.append(broker)
        return broker

    yield make
    for broker in brokers:
        closing = asyncio.ensure_future(broker.aclose())
        await run_pending()
        if not closing.done():
            await clock.jump(6)
        await closing


@pytest.fixture
def threaded(steady_brokers):
    threaded = ThreadedServer()
    yield threaded
    threaded.stop()


@pytest.fixture(params=["lock", "mutex"])
def new_lock(request):
    """Runs a scenario for both kinds of `with` block. Call it with a broker, a key and options."""
    return getattr(TicketBroker, request.param)
