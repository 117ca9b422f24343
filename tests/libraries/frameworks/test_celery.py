"""The guide's Celery task in a prefork worker whose parent has used the broker."""

import sys

import pytest

from tests.support.runbook import examples
from tests.support.waiting import until_sync

pytestmark = pytest.mark.process

WORKER = """
import pathlib
from celery import signals
from tasks import app, locks, send_invoice

folders = dict(data_folder_in="queue", data_folder_out="queue", polling_interval=0.1)
app.conf.update(broker_url="filesystem://", broker_transport_options=folders)
assert locks.wait_ready_sync(10)

@signals.task_postrun.connect
def record(args, state, **_):
    pathlib.Path(f"{args[0]}-{state}").touch()
"""


def test_task_is_retried_until_its_key_is_free(apps, rival):
    (apps.folder / "queue").mkdir()
    apps.write(tasks=examples("clients/python/README.md", "Celery")[0], worker=WORKER)
    apps.python("-c", "from worker import send_invoice as task; task.delay(1); task.delay(2)")
    with rival.lock("invoice/1"):
        apps.start(sys.executable, "-m", "celery", "-A", "worker", "worker", "--pool=prefork", "-c", "2")
        until_sync((apps.folder / "2-SUCCESS").exists, within_s=30)
        until_sync((apps.folder / "1-RETRY").exists, within_s=30)
        assert not (apps.folder / "1-SUCCESS").exists()
    until_sync((apps.folder / "1-SUCCESS").exists, within_s=30)


def test_task_adopts_a_lock_from_a_process_that_has_exited(apps, rival):
    (apps.folder / "queue").mkdir()
    (apps.folder / "export").mkdir()
    apps.write(tasks="\n".join(examples("clients/python/README.md", "Celery")), worker=WORKER)
    apps.python("-c", "import worker, tasks; tasks.start_export(1); tasks.start_export(2)")
    kept, expired = (rival.inspect_sync(f"export/{number}").holders[0] for number in (1, 2))
    assert rival.release_sync("export/2", expired.token)
    apps.start(sys.executable, "-m", "celery", "-A", "worker", "worker", "--pool=prefork", "-c", "1")
    until_sync((apps.folder / "export/1-SUCCESS").exists, within_s=30)
    until_sync((apps.folder / "export/2-FAILURE").exists, within_s=30)
    assert rival.extend_sync("export/1", kept.token, 1) is None


def test_task_that_is_delivered_twice_runs_once(apps, rival):
    (apps.folder / "queue").mkdir()
    (apps.folder / "export").mkdir()
    work = 'return f"exported {key}"'
    tasks = "\n".join(examples("clients/python/README.md", "Celery"))
    assert work in tasks
    apps.write(tasks=tasks.replace(work, "locks.lock('gate').acquire_sync().release_sync()"), worker=WORKER)
    apps.python("-c", "import worker, tasks; tasks.start_export(1)")
    token = rival.inspect_sync("export/1").holders[0].token
    apps.python("-c", f"import worker, tasks; tasks.export.delay('export/1', {token})")
    with rival.lock("gate"):
        apps.start(sys.executable, "-m", "celery", "-A", "worker", "worker", "--pool=prefork", "-c", "2")
        until_sync((apps.folder / "export/1-FAILURE").exists, within_s=30)
        until_sync(lambda: rival.inspect_sync("gate").waiting == 1, within_s=30)
        assert rival.inspect_sync("export/1").holders[0].token == token
    until_sync((apps.folder / "export/1-SUCCESS").exists, within_s=30)
