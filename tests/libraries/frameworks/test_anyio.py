"""anyio cancel scopes, which cancel every await inside them, including those of cleanup code."""

import anyio
import pytest

from ticketing import TicketBroker

pytestmark = pytest.mark.process


@pytest.fixture(params=["fast path", "background thread"])
def broker(request, cluster):
    with TicketBroker.from_config(cluster["config"]) as broker:
        if request.param == "background thread":
            broker.wait_ready_sync(10)
        yield broker


@pytest.fixture(params=["lock", "acquire"])
def context_for(request, broker):
    async def make(key):
        return (
            broker.lock(key)
            if request.param == "lock"
            else await broker.acquire(key, 30, 30, 0, auto_extend=True)
        )

    return make


def test_cancelled_block_always_releases(context_for, rival):
    async def main():
        tickets = []  # keeps garbage collection from doing the release
        for _ in range(30):
            with anyio.CancelScope() as scope:
                async with await context_for("scoped") as ticket:
                    tickets.append(ticket)
                    scope.cancel()
                    await anyio.sleep_forever()
            assert scope.cancelled_caught
            async with rival.lock("scoped", wait=5):
                pass

    anyio.run(main)


def test_cancelled_wait_leaves_the_queue(broker, context_for, rival):
    async def main():
        assert await broker.wait_ready(10)
        async with rival.lock("queued"):
            with pytest.raises(TimeoutError), anyio.fail_after(0.1):
                async with await context_for("queued"):
                    pass
            assert await broker.settled(5)
        async with rival.lock("queued", wait=0):
            pass

    anyio.run(main)
