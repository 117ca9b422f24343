"""Which permit an exit releases when objects enter a shared semaphore on behalf of their callers."""

import asyncio
import contextlib

import pytest

from ticketing import TicketBroker, TicketError
from ticketing.protocol import frames


@pytest.fixture
def semaphore(threaded):
    def answer(request):
        if request.opcode == frames.RELEASE:
            request.released()
        else:
            token = len(threaded.server.log)
            request.session.send(frames.encode_permit(token, request.ident, 0, 0, request.key))

    threaded.server.answer = answer
    with TicketBroker([threaded.address]) as broker:
        yield broker.semaphore("pool", 3)


class Job:
    def __init__(self, inner):
        self.inner = inner

    def __enter__(self):
        return self.inner.__enter__()

    def __exit__(self, *error):
        self.inner.__exit__(*error)

    async def __aenter__(self):
        return await self.inner.__aenter__()

    async def __aexit__(self, *error):
        await self.inner.__aexit__(*error)

    def start(self):
        return self.inner.__enter__()

    def stop(self):
        self.inner.__exit__(None, None, None)

    def steps(self):
        with self.inner as ticket:
            yield ticket


def held(*tickets):
    return [ticket.conservative_remaining() > 0 for ticket in tickets]


@pytest.mark.parametrize("shared_wrapper", [False, True])
def test_wrappers_end_in_any_order(semaphore, shared_wrapper):
    inner = Job(semaphore) if shared_wrapper else semaphore
    x, y = Job(inner), Job(inner)
    with inner as own:
        tickets = x.__enter__(), y.__enter__()
    assert held(own, *tickets) == [False, True, True]
    x.__exit__(None, None, None)
    assert held(*tickets) == [False, True]
    y.__exit__(None, None, None)


async def test_async_wrappers_end_in_any_order_and_task(semaphore):
    x, y, z = Job(semaphore), Job(semaphore), Job(semaphore)
    tickets = await x.__aenter__(), await y.__aenter__(), await z.__aenter__()
    await x.__aexit__(None, None, None)
    await asyncio.create_task(y.__aexit__(None, None, None))
    assert held(*tickets) == [False, False, True]
    await z.__aexit__(None, None, None)


def test_wrapper_moves_to_another_exit_stack(semaphore):
    with contextlib.ExitStack() as stack:
        moved = stack.enter_context(Job(semaphore))
        kept = stack.pop_all()
    with semaphore as ticket:
        kept.close()
        assert held(moved, ticket) == [False, True]


def test_pop_all_moves_a_block_to_the_new_stack(semaphore):
    def take():
        with contextlib.ExitStack() as stack:
            return stack.enter_context(semaphore), stack.pop_all()

    (first, first_stack), (second, second_stack), (third, third_stack) = take(), take(), take()
    second_stack.close()
    assert held(first, second, third) == [True, False, True]
    with first_stack:
        pass
    assert held(first, third) == [False, True]
    third_stack.close()


async def test_pop_all_moves_an_async_block_to_the_new_stack(semaphore):
    async def take():
        async with contextlib.AsyncExitStack() as stack:
            return await stack.enter_async_context(semaphore), stack.pop_all()

    (first, first_stack), (second, second_stack) = await take(), await take()
    await first_stack.aclose()
    assert held(first, second) == [False, True]
    await second_stack.aclose()


def test_start_and_stop_methods_end_their_objects_block(semaphore):
    x, y = Job(semaphore), Job(semaphore)
    tickets = x.start(), y.start()
    x.stop()
    assert held(*tickets) == [False, True]
    y.stop()


def test_with_statements_in_one_objects_method_stay_apart(semaphore):
    job = Job(semaphore)
    first, second = job.steps(), job.steps()
    tickets = next(first), next(second)
    first.close()
    assert held(*tickets) == [False, True]
    second.close()


def test_shared_wrapper_may_override_only_its_entry(semaphore):
    class Subclass(Job):
        def __enter__(self):
            return super().__enter__()

    wrapper = Subclass(semaphore)
    with wrapper as outer:
        with wrapper as inner:
            pass
        assert held(outer, inner) == [True, False]


def test_object_with_two_blocks_is_refused(semaphore):
    job = Job(semaphore)
    tickets = job.start(), job.start()
    with pytest.raises(TicketError, match="cannot tell which"):
        job.stop()
    assert held(*tickets) == [True, True]


def test_object_without_a_block_is_refused(semaphore):
    tickets = Job(semaphore).__enter__(), Job(semaphore).__enter__()
    with pytest.raises(TicketError, match="cannot tell which"):
        Job(semaphore).__exit__(None, None, None)
    assert held(*tickets) == [True, True]
