"""The asyncio shell: iterations, the timer, disk writes and exit."""

import asyncio
import os
import socket
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from tests.server.scripted import dial_client, scripted_server
from tests.support.waiting import until
from ticketing.server.shell import disk
from ticketing.server.shell.shell import AsyncioShell

Run = Callable[[Any], Any]
MS = 1_000_000


def test_one_flush_follows_all_pending_input(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with scripted_server(tmp_path) as server:
            clients = [await dial_client(server) for _ in range(8)]
            for reader, writer in clients:
                await reader.readline()
                writer.write(b"in\n")
            for _ in clients:
                await server.node.next("data")
            await server.node.next("flush")
            server.node.log.clear()
            for _, writer in clients:
                # Straight into the kernel, so that one poll of the server finds all of it.
                os.write(writer.get_extra_info("socket").fileno(), b"x\n")
            for reader, _ in clients:
                assert await reader.readline() == b"x\n"
            assert server.node.log == ["data"] * 8 + ["flush"]
            for _, writer in clients:
                writer.close()

    on_loop(scenario())


def test_the_timer_ticks_when_due_and_not_before(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with scripted_server(tmp_path) as server:
            shell, node = server.shell, server.node
            due_ns = shell.elapsed_ns() + 30 * MS
            node.deadline_ns = due_ns
            shell.request_flush()
            assert await node.next("tick") >= due_ns - MS

    on_loop(scenario())


def test_the_timer_follows_the_newest_deadline(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with scripted_server(tmp_path) as server:
            shell, node = server.shell, server.node
            begun_ns = shell.elapsed_ns()
            for ahead_ms in (60_000, 20, 60):
                node.deadline_ns = begun_ns + ahead_ms * MS
                shell._flush()
            ticked_ns = await node.next("tick")
            assert 55 * MS <= ticked_ns - begun_ns < 30_000 * MS

    on_loop(scenario())


def test_a_postponed_deadline_does_not_wake_the_node(
    on_loop: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario() -> None:
        async with scripted_server(tmp_path) as server:
            shell, node = server.shell, server.node
            await node.next("flush")  # The start has requested this one.
            for ahead_ms in (20, 60_000):
                node.deadline_ns = shell.elapsed_ns() + ahead_ms * MS
                shell._flush()
            asked = Mock(return_value=node.deadline_ns)
            monkeypatch.setattr(node, "next_deadline_ns", asked)
            await asyncio.sleep(0.06)
            asked.assert_not_called()

    on_loop(scenario())


def test_sockets_are_read_before_timers_after_a_stall(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with scripted_server(tmp_path) as server:
            node = server.node
            with socket.create_connection(("127.0.0.1", server.client_port)) as client:
                await node.next("opened")
                node.deadline_ns = server.shell.elapsed_ns() + 5 * MS
                server.shell.request_flush()
                await node.next("flush")
                node.log.clear()
                while server.shell.elapsed_ns() < node.deadline_ns + MS:
                    pass  # Stall the loop beyond its deadline.
                client.sendall(b"came in the gap\n")
                await node.next("tick")
                assert node.log.index("data") < node.log.index("tick")

    on_loop(scenario())


def test_stores_complete_in_order_before_their_callbacks(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with scripted_server(tmp_path) as server:
            stored = asyncio.Event()
            for number in range(5):
                server.shell.store("record.json", b"%d" % number, lambda: None)
            server.shell.remove("permit.json")
            server.shell.store("record.json", b"last", stored.set)
            assert not stored.is_set()
            await stored.wait()
            assert (tmp_path / "record.json").read_bytes() == b"last"

    on_loop(scenario())


def test_failed_store_is_reported_and_repeated_in_order(on_loop: Run, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(disk, "RETRY_S", 0.01)

    async def scenario() -> None:
        async with scripted_server(tmp_path) as server:
            shell, completed = server.shell, []
            shell.store("missing/floor.json", b"x", lambda: completed.append("floor"))
            shell.store("record.json", b"x", lambda: completed.append("record"))
            await until(shell.disk_fault, "the fault is known")
            assert f"{tmp_path}/missing/floor.json: No such file" in shell.disk_fault()
            assert (completed, shell.outcome.done(), (tmp_path / "record.json").exists()) == (
                [],
                False,
                False,
            )
            (tmp_path / "missing").mkdir()
            await until(lambda: len(completed) == 2, "both writes finish")
            assert (completed, shell.disk_fault()) == (["floor", "record"], "")

    on_loop(scenario())


def test_hung_store_is_reported_and_does_not_prevent_the_exit(
    on_loop: Run, tmp_path: Path, monkeypatch
) -> None:
    resume = threading.Event()
    monkeypatch.setattr(disk, "CHECK_S", 0.01)
    monkeypatch.setattr("ticketing.server.shell.shell.DISK_CLOSE_S", 0.01)
    monkeypatch.setattr("ticketing.server.shell.shell.write_atomically", lambda *_: resume.wait())

    async def scenario() -> str:
        async with scripted_server(tmp_path) as server:
            server.shell.store("floor.json", b"x", lambda: None)
            await until(server.shell.disk_fault, "the fault is known")
            return server.shell.disk_fault()

    try:
        assert "floor.json takes more than" in on_loop(scenario())
    finally:
        resume.set()


def test_stop_ends_callbacks_and_keeps_the_first_reason(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> AsyncioShell:
        async with scripted_server(tmp_path) as server:
            reader, writer = await dial_client(server)
            await reader.readline()
            server.shell.stop(12, "removed")
            server.shell.stop(0, "asked")
            server.shell.request_flush()
            server.node.log.clear()
            assert await server.shell.outcome == (12, "removed")
            shell = server.shell
        assert await reader.read() == b""
        writer.close()
        assert "flush" not in server.node.log
        assert "tick" not in server.node.log
        assert server.node.data == {}, "every session was ended"
        return shell

    on_loop(scenario())


def test_pending_output_is_sent_after_stop(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with scripted_server(tmp_path) as server:
            reader, writer = await dial_client(server)
            await reader.readline()
            session = await server.node.next("opened")
            server.shell.finish(session, b"Eshutting_down\n")
            server.shell.stop(0, "asked")
        assert await reader.read() == b"Eshutting_down\n"
        writer.close()

    on_loop(scenario())


def test_randomness_and_clocks_are_real(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with scripted_server(tmp_path) as server:
            shell = server.shell
            assert len(shell.random_bytes(32)) == 32
            assert shell.random_bytes(32) != shell.random_bytes(32)
            assert shell.elapsed_ns() <= shell.elapsed_ns()
            assert shell.wall_ns() > 1_700_000_000 * 10**9

    on_loop(scenario())


@pytest.mark.parametrize("call", ["write", "finish", "refuse"])
def test_closed_session_discards_writes(on_loop: Run, tmp_path: Path, call: str) -> None:
    async def scenario() -> None:
        async with scripted_server(tmp_path) as server:
            reader, writer = await dial_client(server)
            await reader.readline()
            session = await server.node.next("opened")
            writer.close()
            await server.node.next("ended")
            getattr(server.shell, call)(session, b"too late")
            server.shell.admitted(session)

    on_loop(scenario())
