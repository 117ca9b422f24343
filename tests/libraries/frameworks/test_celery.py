"""The guide's Celery tasks in a prefork worker whose parent has used the broker."""

import shutil
import sys

import pytest

from tests.support.needs import missing
from tests.support.runbook import examples
from tests.support.waiting import until_sync
from ticketing import key_of

pytestmark = pytest.mark.process

WORK = """
import os, pathlib

def invoice(customer):
    pass

def export(customer):
    if not os.path.exists(customer):
        pathlib.Path(customer).touch()
        if customer == "retry":
            raise ConnectionError
        if customer == "crash":
            os._exit(1)
"""
WORKER = """
import os, pathlib
from celery import signals
from tasks import *

app.conf.update(broker_url=f"redis+socket://{os.getcwd()}/socket", worker_lost_wait=0.1)
assert locks.wait_ready_sync(10)

@signals.task_postrun.connect
def record(args, state, **_):
    pathlib.Path(f"{args[0]}-{state}").touch()
"""
PRODUCER = """
from unittest import mock
import pytest
from worker import *

send_invoice.delay("Acme Ltd")
send_invoice.delay("free")
send_invoice.apply_async(["patient"], retries=10_000)
with mock.patch.object(export, "delay", side_effect=OSError), pytest.raises(OSError):
    start_export("retry")
assert locks.settled_sync(10)
for customer in "retry", "crash", "backlog":
    start_export(customer)
with pytest.raises(LockTimeout):
    start_export("backlog")
"""


def test_no_task_is_lost_to_a_held_key_a_retry_a_crash_or_a_backlog(apps, rival):
    def wait_for(*files):
        for name in files:
            until_sync((apps.folder / name).exists, name, within_s=90)

    def expire(key):
        for holder in rival.inspect_sync(key).holders:
            rival.release_sync(key, holder.token)

    if not shutil.which("redis-server"):
        missing("Redis is not installed (Debian: apt-get install redis-server)")
    apps.start("redis-server", "--port", "0", "--unixsocket", "socket", "--save", "")
    apps.write(
        tasks="\n".join(examples("docs/guides/jobs/task-queues.md", "Celery")), worker=WORKER, work=WORK
    )
    wait_for("socket")
    apps.python("-c", PRODUCER)
    expire("queued-export/backlog")
    with rival.lock(key_of("invoice/", "Acme Ltd")), rival.lock("invoice/patient"):
        apps.start(sys.executable, "-m", "celery", "-A", "worker", "worker", "--pool=prefork", "-c", "2")
        wait_for("free-SUCCESS", "Acme Ltd-RETRY", "patient-RETRY")
        assert not (apps.folder / "Acme Ltd-SUCCESS").exists()
    wait_for("crash-RETRY")  # The dead process still holds the key.
    expire("export/crash")
    wait_for("Acme Ltd-SUCCESS", "retry-SUCCESS", "crash-SUCCESS", "backlog-SUCCESS")
    assert not rival.inspect_sync("queued-export/retry").holders
    assert not list(apps.folder.glob("*-FAILURE"))
