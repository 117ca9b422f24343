"""Callers never get success without a lock, or an error of the wrong kind."""

import asyncio

import pytest

from tests.processes.field_reports.queueing import until_waiting
from tests.support.cluster import NodeProcess
from ticketing.client import TicketBroker, TicketError


def raises_timeout():
    return pytest.raises(TicketError, check=lambda error: error.kind == "timeout")


def kinds(results: list[object]) -> list[str]:
    return [str(end.kind) if isinstance(end, TicketError) else repr(end) for end in results]


async def test_a_cancelled_or_expired_wait_returns_no_ticket(node: NodeProcess, broker: TicketBroker) -> None:
    """Reported in https://github.com/vitessio/vitess/issues/8309"""
    async with await broker.acquire("expired-wait", 0, 60, 0):
        calls = [asyncio.ensure_future(broker.acquire("expired-wait", 60, 30, 0)) for _ in range(20)]
        await until_waiting(node, "expired-wait", 20)
        for call in calls:
            call.cancel()
        await asyncio.wait(calls)
        assert all(call.cancelled() for call in calls)
        results = await asyncio.gather(
            *(broker.acquire("expired-wait", 1, 30, 0) for _ in range(20)), return_exceptions=True
        )
        assert kinds(list(results)) == ["timeout"] * 20
        with TicketBroker([node.client], token=node.client_token) as blocking:
            assert await asyncio.to_thread(blocking.wait_ready_sync, 15)
            for wait in (0, 1):
                with raises_timeout():
                    await asyncio.to_thread(blocking.acquire_sync, "expired-wait", wait, 30, 0)
        await until_waiting(node, "expired-wait", 0)
    async with await broker.acquire("expired-wait", 0, 30, 0):
        pass


async def test_a_block_runs_with_the_lock_or_not_at_all(node: NodeProcess, broker: TicketBroker) -> None:
    """Reported in https://github.com/kragniz/python-etcd3/issues/599"""
    ran = []

    def blocking(wait: float) -> None:
        with (
            TicketBroker([node.client], token=node.client_token) as own,
            own.acquire_sync("block", wait, 30, 0) as ticket,
        ):
            ran.append(ticket.token)

    held = await broker.acquire("block", 0, 60, 0)
    with raises_timeout():
        async with await broker.acquire("block", 1, 30, 0):
            ran.append(0)
    with raises_timeout():
        await asyncio.to_thread(blocking, 1)
    assert not ran
    waiting = asyncio.ensure_future(asyncio.to_thread(blocking, 60))
    await until_waiting(node, "block", 1)
    assert not ran
    await held.release()
    await waiting
    assert ran[0] > held.token


async def test_a_token_that_does_not_hold_the_key_releases_nothing(
    broker: TicketBroker, other: TicketBroker
) -> None:
    """Reported in https://github.com/apache/superset/pull/43462"""
    former = await other.acquire("wrong-token", 0, 30, 0)
    assert await former.release() is True
    assert await other.release("wrong-token", former.token) is False  # nobody holds it
    held = await broker.acquire("wrong-token", 0, 30, 0)
    for token in (0, 12345, held.token + 1, former.token):
        assert await other.release("wrong-token", token) is False
    with raises_timeout():
        await other.acquire("wrong-token", 0, 30, 0)
    assert await held.release() is True


async def test_reacquiring_a_held_key_times_out_and_keeps_the_first_lock(broker: TicketBroker) -> None:
    """Reported in https://github.com/awslabs/amazon-dynamodb-lock-client/issues/56"""
    async with await broker.acquire("reentrant", 0, 30, 0) as first:
        for wait in (0, 1):
            with raises_timeout():
                await broker.acquire("reentrant", wait, 30, 0)
        assert not first.lost
        assert first.conservative_remaining() > 20
