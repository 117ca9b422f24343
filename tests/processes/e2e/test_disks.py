"""Real nodes with `state/` on a file system of its own, which loses power, hangs or turns read-only."""

import asyncio
import contextlib
import fcntl
import os
import shutil
import struct
import subprocess
import time
import uuid

import pytest

from tests.support.cluster import run_ticketing, wait_status
from tests.support.needs import missing
from tests.support.waiting import until_async
from ticketing import TicketBroker
from ticketing.protocol.reports.diagnosis import FORM_PRECONDITION
from ticketing.server.shell.host import HOST_ID

EXT4_IOC_SHUTDOWN = 0x8004587D
WITHOUT_FLUSH = 2
"""EXT4_GOING_FLAGS_NOLOGFLUSH: neither data nor the journal is written."""


def run(*command):
    subprocess.run(list(map(str, command)), check=True, capture_output=True, timeout=30)


class Disk:
    """A small ext4 image, mounted as a node's `state/`."""

    def __init__(self, node):
        self.node, self.state, self.image = node, node.folder / "state", node.folder / "disk.img"
        run("mkfs.ext4", "-q", "-d", self.state, self.image, "8M")
        run("mount", "-o", "loop", self.image, self.state)

    def fail(self):
        """Drop everything that is not synced, and fail all later writes."""
        descriptor = os.open(self.state, os.O_RDONLY)
        try:
            fcntl.ioctl(descriptor, EXT4_IOC_SHUTDOWN, struct.pack("I", WITHOUT_FLUSH))
        finally:
            os.close(descriptor)

    def hang(self):
        run("fsfreeze", "--freeze", self.state)

    def fill(self):
        with contextlib.suppress(OSError), (self.state / "filler").open("wb", buffering=0) as file:
            while file.write(bytes(1024)):
                pass

    def thaw(self):
        with contextlib.suppress(subprocess.CalledProcessError):
            run("fsfreeze", "--unfreeze", self.state)

    def reboot(self, host="first"):
        """Mount the image again, and give the node's next process another boot id on this host."""
        with contextlib.suppress(subprocess.CalledProcessError):  # A failed disk takes no writes.
            run("sync", "--file-system", self.state)
        run("umount", self.state)
        # Another test's mount namespace can keep the old file system alive, and mount would reuse it for the same file.
        shutil.copyfile(self.image, copy := self.image.with_suffix(".new"))
        copy.replace(self.image)
        run("mount", "-o", "loop", self.image, self.state)
        boot_id = self.node.folder / "boot_id"
        boot_id.write_text(f"{uuid.uuid4()}\n")
        script = f'mount --bind {boot_id} /proc/sys/kernel/random/boot_id && exec "$@"'
        self.node.before = ("env", f"{HOST_ID}={host}", "unshare", "--mount", "sh", "-c", script, "sh")


@pytest.fixture
def on_disks(make_cluster):
    """Return three nodes with `auto_recover`, started, and their disks by node."""
    if os.geteuid() or not os.path.exists("/dev/loop-control") or not shutil.which("mkfs.ext4"):  # noqa: PTH110
        missing("file system images need root, loop devices and mkfs.ext4", optional=True)
    cluster, disks = make_cluster(3, ["--auto-recover"]), {}
    try:
        for node in cluster.nodes:
            disks[node] = Disk(node)
            node.before = ("env", f"{HOST_ID}=first")
        cluster.start()
        yield cluster, disks
    finally:
        for disk in disks.values():
            disk.thaw()
        cluster.end()
        for disk in disks.values():
            run("umount", "--lazy", disk.state)


async def test_three_hosts_recover_from_a_power_cut_after_the_longest_lease(on_disks, open_session):
    cluster, disks = on_disks
    session = await open_session(await cluster.wait_healthy())
    sent_s = time.monotonic()
    held = await session.acquire(b"seat", 5, 30)
    for node, disk in disks.items():
        await node.pause()
        disk.fail()
    for node in disks:
        node.kill()
    for disk in disks.values():
        disk.reboot()

    cluster.start()
    status = await until_async(lambda: new_domain(cluster), "the nodes form a domain by themselves")
    assert 0 < status["serves_in_s"] < 31
    session = await open_session(await cluster.leader(within_s=45))
    assert (await session.acquire(b"seat", 5, 30)).token > held.token
    assert time.monotonic() - sent_s > 30


async def test_a_volume_on_another_host_needs_the_operator(on_disks):
    cluster, disks = on_disks
    await cluster.wait_healthy()
    assert "would recover by itself" in (await command(cluster, "doctor")).out
    for node, disk in disks.items():
        node.kill()
        disk.reboot("second" if node is cluster.nodes[2] else "first")
    cluster.start()

    async def reason_is_shown():
        return (
            "node-3: its state directory was last written by another host"
            in (await command(cluster, "status")).out
        )

    await until_async(reason_is_shown, "`status` says why the nodes do not recover")
    result = await command(cluster, "node", "start", "--all", "--detach", "--wait", "1")
    assert (result.status, FORM_PRECONDITION in result.error) == (7, True)
    assert (await command(cluster, "form", "--first", "--yes")).status == 0


async def test_full_disks_fail_the_checks_but_not_the_locks(on_disks, open_session):
    cluster, disks = on_disks
    await cluster.wait_healthy()
    for disk in disks.values():
        disk.fill()

    async def faults():
        return [bool((await wait_status(node))["disk_fault"]) for node in cluster.nodes]

    async def all_faults_are(value):
        return await faults() == [value] * 3

    await until_async(lambda: all_faults_are(True), "every node finds its disk full")

    async def leader_is_settled():
        return "just elected" not in (await command(cluster, "node", "can-stop", "3")).out

    # The leader hands over if it finds its own disk full before it hears of the others.
    await until_async(leader_is_settled, "the leader is past its first second")
    for words in (["status", "--check"], ["doctor"], ["node", "can-stop", "3"]):
        result = await command(cluster, *words)
        assert result.status == 9
        assert str(disks[cluster.nodes[2]].state) in "".join((result.out + result.error).split())
    session = await open_session(await cluster.leader())
    assert (await session.acquire(b"seat", 5, 30)).token
    for disk in disks.values():
        (disk.state / "filler").unlink()
    await until_async(lambda: all_faults_are(False), "every node finds the free space")


async def command(cluster, *words):
    return await asyncio.to_thread(run_ticketing, *words, folder=cluster.folder)


async def new_domain(cluster):
    status = await cluster.nodes[0].status()
    return status if status and status["leader"] else None


@pytest.mark.parametrize("fault", [Disk.fail, Disk.hang])
async def test_a_leader_with_a_bad_disk_hands_over_and_keeps_running(on_disks, fault):
    cluster, disks = on_disks
    leader = await cluster.wait_healthy()
    async with (
        TicketBroker(cluster.addresses, token=cluster.token) as broker,
        broker.lock("kept", lease=10) as kept,
    ):
        fault(disks[leader])
        async with broker.lock("longer", wait=20, lease=60):
            assert await cluster.leader() is not leader
        assert not kept.lost
    assert (await wait_status(leader))["role"] == "follower"
    for words in (["status", "--check"], ["doctor"]):
        result = await command(cluster, *words)
        assert result.status == 9
        assert str(disks[leader].state) in "".join((result.out + result.error).split())
