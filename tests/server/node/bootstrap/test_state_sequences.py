"""Long random histories of a cluster's `state/` directories: real files, in-memory nodes and virtual time.

After every step, tokens have risen, no grant overlapped an old lease, and a client accepts the domain.
"""

import json
import os
import shutil
import zlib
from random import Random

import msgspec
import pytest

from tests.server.node import fake_shell
from tests.server.node.bootstrap.real_files import use_real_files
from tests.server.node.bootstrap.steps import acquire, form, kill, stop
from tests.support.file_times import wait_for_a_new_file_time
from tests.support.sampling import sample
from ticketing.client.net.domain import AHEAD_MAX_S
from ticketing.common.durable import write_atomically
from ticketing.common.units import MS, SECOND
from ticketing.server.node.state.initial import TOKENS_PER_S, clock_token
from ticketing.server.node.state_files import FLOOR, LEASES, RECORD

STEPS = 25
DAY_NS = 86_400 * SECOND


class History:
    def __init__(self, rng, folder):
        self.rng = rng
        self.cluster = cluster = fake_shell.VirtualCluster(rng.choice((1, 3, 3)))
        self.hosts, self.world = cluster.machines, cluster.world
        for host in self.hosts:
            host.install(folder)
        # Tokens that an earlier release pushed ahead of the clock depend on the files alone.
        self.ahead = rng.choice((0, 0, 40 * 86_400 * TOKENS_PER_S))
        self.may_be_ahead = False
        self.token = self.expiry_ns = 0
        self.backups = {}
        cluster.start()
        cluster.settle()

    def step(self):
        rng = self.rng
        self.grant()
        self.world.run(rng.choice((0, 100 * MS, 2 * SECOND)))
        endings = rng.choice(([stop], [kill], [stop, kill]))
        for host in self.hosts:
            rng.choice(endings)(host)
            host.boots += rng.random() < 0.4
            host.wall_offset_ns = 0
        self.world.run(rng.choice((0, 0, 5 * SECOND)))
        fault = rng.choice(
            (
                None,
                "clock",
                self.back_up,
                self.chown,
                self.upgrade,
                self.lose,
                self.restore,
                self.swap,
                self.move,
            )
        )
        if fault == "clock":
            for host in self.hosts:
                host.wall_offset_ns = -DAY_NS
        elif fault is not None:
            hosts = (
                self.hosts if fault == self.upgrade else rng.choice((self.hosts, [rng.choice(self.hosts)]))
            )
            if fault in (self.lose, self.restore, self.swap) and self.token > self.right_clock_token():
                hosts = hosts[1:2]  # A majority must keep its files.
            for host in hosts:
                wait_for_a_new_file_time(host.folder)
                fault(host)
        self.may_be_ahead = fault == "clock" or self.token > self.right_clock_token()
        self.recover(fault)

    def recover(self, fault):
        wait_s = form(self.cluster)
        assert self.world.now_ns + wait_s * SECOND >= self.expiry_ns
        if fault in (None, "clock", self.back_up):
            assert wait_s < 4
        if wait_s > 4:
            self.world.run(max(0, self.expiry_ns - self.world.now_ns))
            self.hosts[0].up.form(first=True, first_token=0)
        self.cluster.settle()

    def grant(self):
        lease_s = self.rng.choice((1, 3))
        sent_ns, before = self.world.now_ns, self.token
        _, self.token = acquire(self.cluster, lease_s)
        assert self.token > before
        assert self.world.now_ns >= self.expiry_ns
        assert (self.token - self.right_clock_token()) // TOKENS_PER_S < AHEAD_MAX_S
        assert self.may_be_ahead or self.token <= self.right_clock_token() + TOKENS_PER_S // 100
        self.expiry_ns = sent_ns + lease_s * SECOND

    def right_clock_token(self):
        return clock_token((self.world.now_ns + fake_shell.START_WALL_NS) // MS)

    # --- what happens to a stopped node's directory

    def back_up(self, host):
        backup = self.backups[host] = host.folder.with_suffix(".backup")
        shutil.rmtree(backup, ignore_errors=True)
        shutil.copytree(host.folder, backup)

    def lose(self, host):
        shutil.rmtree(host.folder)

    def restore(self, host):
        self.lose(host)
        if host in self.backups:
            shutil.copytree(
                self.backups[host], host.folder, copy_function=self.rng.choice((shutil.copy, shutil.copy2))
            )

    def swap(self, host):
        """Set the directory aside, and return to the one that was set aside before."""
        aside, moving = host.folder.with_suffix(".aside"), host.folder.with_suffix(".moving")
        host.folder.rename(moving)
        if aside.exists():
            aside.rename(host.folder)
        moving.rename(aside)

    def move(self, host):
        """Attach the volume to another host."""
        host.boots, host.moves = host.boots + 1, host.moves + 1

    def chown(self, host):
        for path in (host.folder, *host.folder.iterdir()):
            os.chown(path, os.getuid(), os.getgid())

    def upgrade(self, host):
        """Leave the files as 6077f92 does: no mark, and the next token in `leases.json`."""
        floor = json.loads((host.folder / FLOOR).read_text())
        first_token = int(floor["formed"])
        if self.ahead:
            first_token = self.token = max(self.token, self.right_clock_token() + self.ahead)
        floor = {"first_token": str(first_token), "formed": floor["formed"]}
        write_atomically(host.folder / FLOOR, json.dumps(floor).encode())
        stored = json.loads((host.folder / LEASES).read_text())["content"]
        stored["bound"]["next_token"] = self.token + 1
        stored["record"] = stored["record"].removesuffix(" from exit")
        stored["elapsed_ns"] = self.world.now_ns
        content = msgspec.json.encode(stored)
        (host.folder / LEASES).write_bytes(b'{"crc32":%d,"content":%s}' % (zlib.crc32(content), content))


@pytest.fixture(autouse=True)
def _hosts_with_files(monkeypatch):
    use_real_files(monkeypatch)


@pytest.mark.slow
@pytest.mark.parametrize("seed", sample(range(14), [0, 1, 6, 7]))
def test_tokens_rise_and_clients_are_served_whatever_happens_to_the_state(seed, tmp_path):
    history = History(Random(seed), tmp_path)
    for _ in range(STEPS):
        history.step()
    history.grant()


@pytest.mark.parametrize(("lead_s", "grants"), [(0, 1_000), (2**20, 10**9)])
def test_tokens_of_the_first_release_rise_when_the_clock_has_just_passed_their_start(
    tmp_path, lead_s, grants
):
    """That release stored only the first token, and dated its second domain 12 days ahead."""
    history = History(Random(0), tmp_path)
    first_token = history.right_clock_token() - 5 * TOKENS_PER_S
    formed_ms = (first_token // TOKENS_PER_S + 1 - lead_s) * 1000
    for host in history.hosts:
        kill(host)
        (host.folder / LEASES).unlink()
        record = {"domain": "0" * 16, "first_token": str(first_token), "formed_ms": formed_ms}
        (host.folder / RECORD).write_text(json.dumps(record))
        (host.folder / FLOOR).write_text(json.dumps({"first_token": str(first_token)}))
    history.token, history.may_be_ahead = first_token + grants, lead_s > 0
    history.recover("upgrade")
    assert len(history.hosts) == 3
    history.grant()
