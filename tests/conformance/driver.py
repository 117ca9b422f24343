"""Conformance driver for the Python client. tests/conformance/README.md describes its line protocol."""

import asyncio
import contextlib
import gc
import json
import logging
import sys
import threading
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

from ticketing.client import (
    BrokerClosed,
    InvalidInputError,
    KeyState,
    LeaseLost,
    OnceResult,
    Pause,
    Ticket,
    TicketBroker,
    TicketError,
)

LINE_BYTES = 1024 * 1024
SERVING = "call"
"""Name of the driver's own tasks, which the task count excludes."""

Call = dict[str, Any]


class UnknownCallError(Exception):
    """The driver does not understand the call."""


class WorkError(BrokerClosed):
    """The work of an election or a job was asked to fail. Its type is one that a shutdown causes too."""


class Term:
    """One run of an election's work. It ends only when the scenario says so."""

    def __init__(self, ticket: Ticket) -> None:
        self.token = ticket.token
        self.told_to_stop = asyncio.Event()
        self.fails: asyncio.Future[bool] = asyncio.get_running_loop().create_future()

    async def run(self) -> None:
        while not self.fails.done():
            try:
                await asyncio.shield(self.fails)
            except asyncio.CancelledError:
                self.told_to_stop.set()
        if self.fails.result():
            raise WorkError("the work failed")


def event_hook(kind: str) -> Callable[[object], None]:
    pauses = [5]

    def hook(_event: object) -> None:
        if kind == "throw":
            raise RuntimeError("the hook failed")
        time.sleep(pauses.pop() if pauses else 0)

    return hook


async def in_own_thread(function: Callable[..., Any], *arguments: object) -> Any:
    """Like `asyncio.to_thread`, whose few threads would delay a call behind work that has not ended."""
    pool = ThreadPoolExecutor(1)
    try:
        return await asyncio.wrap_future(pool.submit(function, *arguments))
    finally:
        pool.shutdown(wait=False)


def seconds(milliseconds: int) -> int | float:
    """Convert to seconds, using int for whole values as applications do."""
    whole, rest = divmod(milliseconds, 1000)
    return milliseconds / 1000 if rest else whole


def describe_pause(pause: Pause | None) -> dict[str, Any] | None:
    if pause is None:
        return None
    until_ms = round(pause.until.timestamp() * 1000) if pause.until else 0
    return {"key": pause.key, "who": pause.who, "reason": pause.reason, "until_ms": until_ms}


def describe(state: KeyState) -> dict[str, Any]:
    holders = [
        {
            "token": str(each.token),
            "name": each.name,
            "note": each.note,
            "shared": each.shared,
            "slot": each.slot,
            "weight": each.weight,
        }
        for each in state.holders
    ]
    return {
        "holders": holders,
        "in_use": state.in_use,
        "waiting": state.waiting,
        "blocked_by": state.blocked_by,
        "pause": describe_pause(state.pause),
        "pool_limit": state.pool_limit,
    }


class Caller:
    """Runs calls one after another in one task, so that the library sees them as nested."""

    def __init__(self) -> None:
        self._queue: asyncio.Queue[Callable[[], Awaitable[None]]] = asyncio.Queue()
        self._task = asyncio.create_task(self._work(), name=SERVING)

    async def _work(self) -> None:
        while True:
            await (await self._queue.get())()

    async def run(self, call: Callable[[], Awaitable[Ticket]]) -> Ticket:
        result: asyncio.Future[Ticket] = asyncio.get_running_loop().create_future()

        async def step() -> None:
            try:
                ticket = await call()
            except TicketError as error:
                result.set_exception(error)
            else:
                result.set_result(ticket)

        self._queue.put_nowait(step)
        try:
            return await asyncio.shield(result)
        except asyncio.CancelledError:
            self._task.cancel()
            await asyncio.wait([self._task])
            if result.done():
                return result.result()
            raise


class Driver:
    """The brokers, tickets and calls of one process."""

    def __init__(self, write: Callable[[dict[str, Any]], None]) -> None:
        self._write = write
        self._brokers: dict[int, TicketBroker] = {}
        self._blocking: set[int] = set()
        """Brokers that use the blocking API."""
        self.returning = False
        """The program is exiting, and the loop cancels its tasks."""
        self._tickets: dict[int, Ticket] = {}
        self._calls: dict[int, asyncio.Task[None]] = {}
        self._callers: dict[int, Caller] = {}
        self._blocks: dict[int, contextlib.AsyncExitStack] = {}
        """The open blocks of tickets with `confirm_release=False`, which only leaving a block honours."""
        self._watches: dict[int, AsyncIterator[KeyState]] = {}
        self._new_terms: dict[int, asyncio.Queue[Term]] = defaultdict(asyncio.Queue)
        """The terms of each election that no `term` call has reported."""
        self._terms: dict[int, Term] = {}
        self._running_terms: set[Term] = set()
        self._runs: dict[int, tuple[Future[bool], asyncio.Task[OnceResult[None]]]] = {}
        """For each `once`: whether its work must fail, and the library's call."""
        self._dropped: set[int] = set()
        self._handlers: dict[str, Callable[[Call], Awaitable[dict[str, Any]]]] = {
            "connect": self._connect,
            "wait_ready": self._wait_ready,
            "acquire": self._acquire,
            "lock": self._lock,
            "inspect": self._inspect,
            "watch": self._watch,
            "next": self._next,
            "adopt": self._adopt,
            "drop": self._drop,
            "release": self._release,
            "extend": self._extend,
            "abandon": self._abandon,
            "remaining": self._remaining,
            "lost": self._lost,
            "wait_lost": self._wait_lost,
            "close": self._close,
            "drain": self._drain,
            "lead": self._lead,
            "term": self._term,
            "wait_stop": self._wait_stop,
            "finish": self._finish,
            "once": self._once,
            "end_once": self._end_once,
            "leave": self._leave,
            "tasks": self._tasks,
        }

    def begin(self, call: Call) -> None:
        """Start a call, and write its response when it finishes."""
        number = call["id"]
        task = asyncio.get_running_loop().create_task(self._serve(number, call), name=SERVING)
        self._calls[number] = task
        task.add_done_callback(lambda _: self._calls.pop(number, None))

    async def _serve(self, number: int, call: Call) -> None:
        response: dict[str, Any]
        try:
            response = {"ok": await self._handlers.get(call["do"], self._unknown)(call)}
        except asyncio.CancelledError:
            if self.returning:
                raise
            # A dropped Rust future returns no error, so both drivers report just "dropped".
            assert number in self._dropped, f"call {number} was cancelled by the library"
            response = {"error": "dropped", "message": ""}
        except InvalidInputError as error:
            given = {"field": error.field, "value": str(error.value), "range": error.range}
            response = {"error": str(error.kind), "message": str(error), **given}
        except TicketError as error:
            response = {"error": str(error.kind), "message": str(error), "unavailable": error.unavailable}
            if error.pause:
                response["pause"] = describe_pause(error.pause)
            if isinstance(error.__cause__ or error, WorkError):
                response["error"] = "work"
        except UnknownCallError as error:
            response = {"error": "driver", "message": str(error)}
        self._write({"id": number, **response})

    def _broker(self, call: Call) -> TicketBroker:
        broker = self._brokers.get(call["broker"])
        if broker is None:
            raise UnknownCallError(f"no such broker: {call['broker']}")
        return broker

    def _ticket(self, call: Call) -> Ticket:
        ticket = self._tickets.get(call["ticket"])
        if ticket is None:
            raise UnknownCallError(f"no such ticket: {call['ticket']}")
        return ticket

    async def _unknown(self, call: Call) -> dict[str, Any]:
        raise UnknownCallError(f"no such call: {call['do']!r}")

    async def _connect(self, call: Call) -> dict[str, Any]:
        if "config" in call:
            broker = TicketBroker.from_config(call["config"])
        else:
            tls = {"ca_pem": call["ca_pem"]} if "ca_pem" in call else {"tls": call["tls"]}
            hook = event_hook(call["hook"]) if "hook" in call else None
            broker = TicketBroker(call["addrs"], token=call["token"], name=call["name"], on_event=hook, **tls)
        self._brokers[call["id"]] = broker
        if call.get("blocking"):
            self._blocking.add(call["id"])
        return {}

    async def _wait_ready(self, call: Call) -> dict[str, Any]:
        broker, timeout_s = self._broker(call), seconds(call["timeout_ms"])
        if call["broker"] in self._blocking:
            return {"ready": await asyncio.to_thread(broker.wait_ready_sync, timeout_s)}
        return {"ready": await broker.wait_ready(timeout_s)}

    async def _acquire(self, call: Call) -> dict[str, Any]:
        broker, key = self._broker(call), call["key"]
        wait, lease, budget = (seconds(call[name]) for name in ("wait_ms", "lease_ms", "budget_ms"))
        if call["broker"] in self._blocking:
            ticket = await asyncio.to_thread(broker.acquire_sync, key, wait, lease, budget)
        else:
            ticket = await broker.acquire(key, wait, lease, budget)
        return self._granted(call, ticket)

    async def _lock(self, call: Call) -> dict[str, Any]:
        broker, keys = self._broker(call), call["keys"]
        wait, lease, budget = (seconds(call[name]) for name in ("wait_ms", "lease_ms", "budget_ms"))
        options = {"wait": wait, "lease": lease, "min_work_budget": budget, "auto_extend": False}
        options |= {
            name: call[name]
            for name in ("auto_extend", "confirm_release", "max_waiting", "weight")
            if name in call
        }
        options |= {name: call[name] for name in ("shared", "allow_other_limits", "note") if call.get(name)}
        if call.get("limit") is not None or call.get("pool"):
            lock = broker.semaphore(keys[0], call["limit"], **options)
        else:
            lock = broker.lock(keys[0], **options) if len(keys) == 1 else broker.lock_all(keys, **options)
        if call["broker"] in self._blocking:
            ticket = await asyncio.to_thread(lock.acquire_sync)
        else:
            caller = self._callers[call["id"]] = (
                self._callers[call["inside"]] if "inside" in call else Caller()
            )
            ticket = await caller.run(lock.acquire)
        if call.get("confirm_release") is False:
            block = self._blocks[call["id"]] = contextlib.AsyncExitStack()
            await block.enter_async_context(ticket)
        return self._locked(call, ticket)

    async def _inspect(self, call: Call) -> dict[str, Any]:
        return describe(await self._broker(call).inspect(call["key"]))

    async def _watch(self, call: Call) -> dict[str, Any]:
        self._watches[call["id"]] = self._broker(call).watch(call["key"])
        return {}

    async def _next(self, call: Call) -> dict[str, Any]:
        return describe(await anext(self._watches[call["watch"]]))

    async def _adopt(self, call: Call) -> dict[str, Any]:
        return self._locked(call, await self._broker(call).adopt(call["key"], int(call["token"])))

    def _locked(self, call: Call, ticket: Ticket) -> dict[str, Any]:
        described = {
            "keys": list(ticket.keys),
            "slot": ticket.slot,
            "slots": ticket.slots,
            "shared": ticket.shared,
        }
        return self._granted(call, ticket) | described

    def _granted(self, call: Call, ticket: Ticket) -> dict[str, Any]:
        self._tickets[call["id"]] = ticket
        return {"token": str(ticket.token), "key": ticket.key, "domain": ticket.domain}

    async def _drop(self, call: Call) -> dict[str, Any]:
        task = self._calls.get(call["call"])
        if task is not None:
            self._dropped.add(call["call"])
            task.cancel()
            await asyncio.wait([task])
        return {}

    async def _release(self, call: Call) -> dict[str, Any]:
        ticket = self._ticket(call)
        if block := self._blocks.get(call["ticket"]):
            try:
                await block.aclose()
            except LeaseLost:
                return {"released": False}
            return {"released": True}
        return {"released": await ticket.release()}

    async def _extend(self, call: Call) -> dict[str, Any]:
        lease_ms = call.get("lease_ms")
        lease = None if lease_ms is None else seconds(lease_ms)
        return {"extended": await self._ticket(call).extend(lease)}

    async def _abandon(self, call: Call) -> dict[str, Any]:
        self._ticket(call)
        del self._tickets[call["ticket"]]
        return {}

    async def _remaining(self, call: Call) -> dict[str, Any]:
        return {"seconds": self._ticket(call).conservative_remaining()}

    async def _lost(self, call: Call) -> dict[str, Any]:
        return {"lost": bool(self._ticket(call).lost)}

    async def _wait_lost(self, call: Call) -> dict[str, Any]:
        return {"lost": await self._ticket(call).lost.wait()}

    async def _close(self, call: Call) -> dict[str, Any]:
        broker = self._broker(call)
        if call["broker"] in self._blocking:
            await asyncio.to_thread(broker.close)
        else:
            await broker.aclose()
        return {}

    async def _drain(self, call: Call) -> dict[str, Any]:
        return {"drained": await self._broker(call).drain(seconds(call["timeout_ms"]))}

    async def _lead(self, call: Call) -> dict[str, Any]:
        async def work(ticket: Ticket) -> None:
            if call.get("drains") == "when_stopped":
                with contextlib.suppress(asyncio.CancelledError):
                    await asyncio.Event().wait()
            if call.get("drains"):
                await self._broker(call).drain(200)
            term = Term(ticket)
            self._new_terms[call["id"]].put_nowait(term)
            self._running_terms.add(term)
            try:
                await term.run()
            finally:
                self._running_terms.remove(term)

        await self._broker(call).lead(call["key"], work, lease=seconds(call["lease_ms"]))
        return {}

    async def _term(self, call: Call) -> dict[str, Any]:
        term = self._terms[call["id"]] = await self._new_terms[call["lead"]].get()
        return {"token": str(term.token)}

    async def _wait_stop(self, call: Call) -> dict[str, Any]:
        await self._terms[call["term"]].told_to_stop.wait()
        return {}

    async def _finish(self, call: Call) -> dict[str, Any]:
        self._terms[call["term"]].fails.set_result(call["fail"])
        return {}

    async def _once(self, call: Call) -> dict[str, Any]:
        lease = {"lease": seconds(call["lease_ms"])} if call.get("lease_ms") is not None else {}
        job = self._broker(call).once(call["key"], hold=seconds(call["hold_ms"]), **lease)
        token: Future[int] = Future()
        fails: Future[bool] = Future()

        def work_sync(ticket: Ticket) -> None:
            token.set_result(ticket.token)
            if fails.result():
                raise WorkError("the work failed")

        async def work(ticket: Ticket) -> None:
            token.set_result(ticket.token)
            if await asyncio.wrap_future(fails):
                raise WorkError("the work failed")

        blocking = call["broker"] in self._blocking
        run = asyncio.create_task(
            in_own_thread(job.run_sync, work_sync) if blocking else job.run(work), name=SERVING
        )
        self._runs[call["id"]] = fails, run
        try:
            await asyncio.wait([run, asyncio.wrap_future(token)], return_when=asyncio.FIRST_COMPLETED)
        except asyncio.CancelledError:
            run.cancel()
            await asyncio.wait([run])
            raise
        if token.done():
            return {"ran": True, "token": str(token.result())}
        del self._runs[call["id"]]
        return {"ran": run.result().ran}

    async def _end_once(self, call: Call) -> dict[str, Any]:
        fails, run = self._runs.pop(call["once"])
        fails.set_result(call["fail"])
        if not await run:
            raise UnknownCallError("the library reported a skip after its work had run")
        return {}

    async def _leave(self, call: Call) -> dict[str, Any]:
        self._broker(call)
        del self._brokers[call["broker"]]
        gc.collect()
        return {}

    async def _tasks(self, call: Call) -> dict[str, Any]:
        tasks = [task for task in asyncio.all_tasks() if task.get_name() != SERVING]
        # The log's thread belongs to no broker, and exits when it has nothing to write.
        threads = [thread for thread in threading.enumerate() if thread.name != "ticketing-log"]
        return {"tasks": len(tasks) + len(threads)}

    async def end(self) -> None:
        """Close all brokers."""
        await asyncio.gather(*(broker.aclose() for broker in self._brokers.values()))
        for term in self._running_terms:
            term.fails.set_result(False)
        for fails, _ in self._runs.values():
            if not fails.done():
                fails.set_result(False)
        await asyncio.gather(*(run for _, run in self._runs.values()), return_exceptions=True)
        calls = list(self._calls.values())
        if calls:
            await asyncio.wait(calls, timeout=1)


def write(response: dict[str, Any]) -> None:
    sys.stdout.write(json.dumps(response, ensure_ascii=False) + "\n")
    sys.stdout.flush()


async def drive() -> None:
    """Serve calls from standard input until it closes."""
    loop = asyncio.get_running_loop()
    loop.set_exception_handler(unhandled)
    reader = asyncio.StreamReader(limit=LINE_BYTES)
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    driver = Driver(write)
    write({"ready": True, "library": "python", "protocol": 2})
    while line := await reader.readline():
        call = json.loads(line)
        if call["do"] == "return":
            await asyncio.sleep(0)  # the calls read before have begun
            driver.returning = True
            write({"id": call["id"], "ok": {}})
            return
        driver.begin(call)
    await driver.end()


def unhandled(_: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Report an unhandled exception as a client bug, so that the scenario fails."""
    sys.stderr.write(f"unhandled: {context}\n")
    sys.stderr.flush()
    write({"fault": f"{context.get('message')}: {context.get('exception')!r}"})


def main() -> None:
    """Run the driver."""
    logging.basicConfig(level=logging.WARNING, format="%(relativeCreated)d %(message)s", stream=sys.stderr)
    asyncio.run(drive())


if __name__ == "__main__":
    main()
