"""A pickle names each class by its module. Task queues keep pickles, and workers upgrade apart from their senders."""

import os
import subprocess
import sys

import pytest

from tests.support.cluster import PROJECT, checkout
from tests.support.releases import LAST_RELEASE
from ticketing.operate.config.edit import set_values

pytestmark = [pytest.mark.slow, pytest.mark.process]

SENDER = """
import pickle, sys
from ticketing import TicketBroker, TicketError
from ticketing.fencing import StaleTokenError

def error_of(call, *arguments, **options):
    try:
        call(*arguments, **options)
    except TicketError as error:
        return error

events = []
with TicketBroker.from_config(on_event=events.append) as broker:
    with broker.lock("held", wait=30, note="sent"):
        state = broker.inspect_sync("held")
        with TicketBroker.from_config() as other:
            errors = [
                error_of(other.lock("held", wait=0).acquire_sync),
                error_of(other.lock, "held", lease=-1),
                error_of(TicketBroker.from_config, "absent.toml"),
                StaleTokenError("held", 1, 2),
            ]
    locks = broker.lock("a"), broker.lock_all(["a", "b"]), broker.semaphore("gpu", 4, weight=2), broker.mutex("a")
    sys.stdout.buffer.write(pickle.dumps((broker, locks, broker.once("job", hold=5), state, errors, events[:1])))
"""

WORKER = """
import pickle, sys

broker, locks, once, state, errors, events = pickle.load(sys.stdin.buffer)
assert broker.wait_ready_sync(30)
for lock in locks:
    with lock:
        pass
print(once.run_sync(lambda ticket: ticket.key).value, state.holders[0].note)
print(*(type(each).__name__ for each in (*errors, *events)))
"""


@pytest.mark.parametrize("older", ["sender", "worker"])
async def test_this_release_and_the_last_read_each_others_pickles(make_cluster, older):
    cluster = make_cluster(1)
    set_values(
        cluster.folder / "client.toml", {"cluster_id": None}
    )  # The last release does not know this key.
    cluster.start()
    await cluster.wait_healthy(60)

    def run(role, program, data):
        source = checkout(LAST_RELEASE) if role == older else PROJECT
        done = subprocess.run(
            [sys.executable, "-c", program],
            input=data,
            cwd=cluster.folder,
            env=os.environ | {"PYTHONPATH": str(source)},
            capture_output=True,
            timeout=120,
        )
        assert done.returncode == 0, done.stderr.decode()
        return done.stdout

    assert run("worker", WORKER, run("sender", SENDER, b"")).decode().splitlines() == [
        "job sent",
        "LockTimeout InvalidInputError InvalidInputError StaleTokenError Event",
    ]
