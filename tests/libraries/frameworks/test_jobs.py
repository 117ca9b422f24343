"""The Python samples in docs/guides/jobs and docs/guides/testing-python.md, in the real frameworks."""

import signal
import sys
from subprocess import PIPE

import pytest

from tests.libraries.frameworks.harness import Processes
from tests.support.runbook import examples
from tests.support.waiting import until_sync

pytestmark = pytest.mark.process

FIRE_NOW = """
import datetime, os
from apscheduler import events

def leave(event):
    print(event.exception, flush=True)
    os._exit(0)

scheduler.get_jobs()[0].modify(next_run_time=datetime.datetime.now(datetime.UTC))
scheduler.add_listener(leave, events.EVENT_JOB_EXECUTED | events.EVENT_JOB_ERROR)
scheduler.start()
"""


def test_apscheduler_runs_a_short_job_on_the_first_host(apps, rival):
    host = examples("docs/guides/jobs/schedulers.md", "APScheduler")[0].replace("scheduler.start()", FIRE_NOW)
    apps.write(host=host.replace("os._exit", "broker.close(); os._exit"), work="def back_up(): pass")
    assert apps.python("host.py") == "backed up\nNone\n"
    assert not rival.inspect_sync("backup").holders
    assert apps.python("host.py") == "None\n"


def test_only_the_elected_scheduler_runs_and_another_takes_over(apps, rival):
    # A background job of a shell inherits an ignored SIGINT.
    work = (
        "import signal\nsignal.signal(2, signal.default_int_handler)\n"
        "def poll(ticket): print(ticket.token, flush=True)"
    )
    apps.write(host=examples("docs/guides/jobs/elect-a-scheduler.md")[0], work=work)
    first = apps.start(sys.executable, "host.py", stdout=PIPE)
    assert first.stdout.readline() == "scheduling\n"
    second = apps.start(sys.executable, "host.py", stdout=PIPE)
    until_sync(lambda: rival.inspect_sync("scheduler").waiting)
    token = int(first.stdout.readline())
    first.send_signal(signal.SIGINT)
    assert second.stdout.readline() == "scheduling\n"
    assert int(second.stdout.readline()) > token


TASK_TESTS = """
import pytest
from tasks import locks, send_invoice
from ticketing import LockTimeout

def test_a_second_invoice_is_refused(ticketing_broker):
    with ticketing_broker.lock("invoice/7"), pytest.raises(LockTimeout):
        send_invoice(7)

def test_expiring_the_marker_ends_the_hold(ticketing_node):
    job = locks.once("backup", hold=200)
    assert job.run_sync(repr) and not job.run_sync(repr)
    ticketing_node.expire("backup~once")
    assert job.run_sync(repr)
"""


def test_module_level_broker_reaches_the_test_node_instead_of_the_developers(cluster, tmp_path):
    (conftest,) = examples("testing-python.md", "Test a module-level broker")
    own = {"TICKETING_CONFIG": cluster["config"], "TICKETING_ADDRS": cluster["nodes"][0]["client"]}
    with Processes(tmp_path, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1", **own) as project:
        project.write(
            conftest=conftest,
            test_tasks=TASK_TESTS,
            tasks=examples("docs/guides/jobs/task-queues.md", "Celery")[0],
            work="",
        )
        assert "2 passed" in project.python("-m", "pytest", "-p", "pytest_ticketing")


CRUNCH = """
import ctypes, os, sys
from ticketing import LeaseLost, TicketBroker

lease, step, steps = map(int, sys.argv[1:])
try:
    with TicketBroker.from_config() as broker, broker.lock(f"crunch/{os.getpid()}", lease=lease):
        for _ in range(steps):
            ctypes.PyDLL(None).sleep(step)  # keeps the GIL
except LeaseLost as error:
    print(error)
"""


def test_error_names_the_gil(apps):
    error = apps.python("-c", CRUNCH, "2", "3", "1")
    assert "because C calls kept the GIL or the process was paused; move such calls to a subprocess" in error


@pytest.mark.exhaustive
def test_default_lease_survives_steps_that_keep_the_gil(apps):
    jobs = [
        apps.start(sys.executable, "-c", CRUNCH, "30", "4", "20", stdout=PIPE, stderr=PIPE) for _ in range(4)
    ]
    assert [job.communicate(timeout=150) for job in jobs] == [("", "")] * 4
