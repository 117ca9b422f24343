"""The samples of the guide for data teams, with the real joblib, Dask and Zarr."""

import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.runbook import examples
from tests.support.waiting import until_sync

pytestmark = pytest.mark.process

GPUS = f"gpu/{socket.gethostname()}"


def sample(title):
    (source,), (output,) = (examples("data.md", title, kind) for kind in ("python", "text"))
    return source, output


def test_jobs_get_the_free_gpus(apps, rival):
    source, output = sample("Share a pool of GPUs")
    assert apps.python("-c", source) == output
    apps.write(train="import os; print(os.environ['CUDA_VISIBLE_DEVICES'])")
    (command,) = examples("data.md", "Share a pool of GPUs", "sh")
    with rival.semaphore(GPUS, 8, weight=3):
        assert apps.python("-c", source) == "training on 3,4,5\n"
        job = apps.start(
            "sh", "-c", f"PATH={Path(sys.executable).parent}:$PATH; {command}", stdout=subprocess.PIPE
        )
        assert job.communicate(timeout=30)[0] == "3,4,5\n"


@pytest.mark.parametrize(
    ("title", "key", "limit"),
    [("Limit joblib's workers", "warehouse", 2), ("Write one array from Dask", "counts.zarr", None)],
)
def test_worker_processes_wait_for_the_lock(apps, rival, title, key, limit):
    source, output = sample(title)
    apps.write(script=source)
    with rival.semaphore(key, limit, weight=limit) if limit else rival.lock(key):
        script = apps.start(sys.executable, "script.py", stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        until_sync(
            lambda: script.poll() is not None or rival.inspect_sync(key).waiting >= 2, "workers wait", 90
        )
        assert script.poll() is None, script.communicate()
    printed, errors = script.communicate(timeout=60)
    assert (script.returncode, printed) == (0, output), errors


def test_a_pool_reports_a_worker_without_a_configuration(apps):
    apps.write(
        script="""
import multiprocessing, os
from ticketing import InvalidInputError, TicketBroker

def work(lock):
    with lock:
        pass

if __name__ == "__main__":
    lock = TicketBroker.from_config().lock("report")
    del os.environ["TICKETING_CONFIG"]
    with multiprocessing.get_context("spawn").Pool(1) as pool:
        try:
            pool.apply(work, [lock])
        except InvalidInputError as error:
            print(error)
"""
    )
    assert apps.python("script.py").startswith(
        "this worker process cannot use the broker that was sent to it"
    )
