"""The disk thread's time limits apply to each file, and a full disk is checked until it is freed."""

import asyncio
import queue
import threading
from pathlib import Path

import pytest

from tests.support.waiting import until
from ticketing.server.shell import disk
from ticketing.server.shell.disk import DiskWriter

PATH = Path("state")


class ManualLoop(asyncio.SelectorEventLoop):
    """Its time moves only in `advance`, so a stalled machine changes nothing."""

    now = 0.0

    def time(self):
        return self.now

    async def advance(self, seconds):
        for _ in range(round(seconds * 10)):
            for _ in range(10):
                await asyncio.sleep(0)
            self.now += 0.1


class SlowWrite:
    """A write of two files, each of which finishes when the test says so."""

    def __init__(self, writer):
        self._writer, self._go, self._reported = writer, queue.SimpleQueue(), threading.Semaphore(0)
        self.done = False
        writer.submit(PATH, self._run, lambda: setattr(self, "done", True))

    def _run(self):
        self._go.get()
        self._writer.file_synced()
        self._reported.release()
        self._go.get()

    def finish_copy(self):
        self._go.put(None)
        self._reported.acquire()

    async def finish(self):
        self._go.put(None)
        while not self.done:  # noqa: ASYNC110
            await asyncio.sleep(0)


def run(scenario):
    with asyncio.Runner(loop_factory=ManualLoop) as runner:
        loop = runner.get_loop()
        runner.run(scenario(loop, DiskWriter(loop, lambda *_, **__: None)))


@pytest.mark.parametrize(("second_file_s", "hangs"), [(1.6, False), (2.6, True)])
def test_each_file_of_a_write_has_its_own_time_limit(second_file_s, hangs):
    async def scenario(loop, writer):
        write = SlowWrite(writer)
        await loop.advance(1.6)
        write.finish_copy()
        await loop.advance(second_file_s)
        assert bool(writer.fault) == hangs
        await write.finish()
        assert not writer.fault
        assert await writer.close(1, 1)

    run(scenario)


@pytest.mark.parametrize(("file_s", "total_s", "finishes"), [(3, 30, True), (1, 30, False), (3, 5, False)])
def test_close_waits_for_as_long_as_the_disk_makes_progress(file_s, total_s, finishes):
    async def scenario(loop, writer):
        writes = [SlowWrite(writer), SlowWrite(writer)]
        closing = loop.create_task(writer.close(file_s, total_s))
        for write in writes:
            await loop.advance(1.6)
            write.finish_copy()
            await loop.advance(1.6)
            await write.finish()
        assert await closing == finishes

    run(scenario)


async def test_close_does_not_wait_for_a_write_that_has_failed():
    def fail():
        raise OSError("read-only")

    writer = DiskWriter(asyncio.get_running_loop(), lambda *_, **__: None)
    writer.submit(PATH, fail, lambda: None)
    assert not await writer.close(3600, 3600)
    assert "read-only" in writer.fault


async def test_freed_disk_is_noticed_without_another_write(monkeypatch):
    monkeypatch.setattr(disk, "SPACE_AGAIN_S", 0.01)
    writer, faults = DiskWriter(asyncio.get_running_loop(), lambda *_, **__: None), ["full"]
    writer.check_space(PATH, lambda _folder: faults[-1])
    await until(lambda: writer.fault == "full", "the fault is known")
    faults.append("")
    await until(lambda: not writer.fault, "the fault has ended")
    assert await writer.close(60, 60)
