"""The client in an interpreter of `InterpreterPoolExecutor`, which allows no daemon threads."""

import subprocess
import sys

import pytest

from ticketing.protocol import frames

PROGRAM = """
import sys
from concurrent.futures import InterpreterPoolExecutor

SET_UP = f'''
import threading, time
from ticketing import TicketBroker
broker = TicketBroker([{sys.argv[1]!r}], on_event=lambda event: None)
'''
with InterpreterPoolExecutor(1) as pool:
    pool.submit(exec, SET_UP + sys.argv[2], {}).result()
"""
LATE_THREAD = """
def work():
    time.sleep(0.5)  # The interpreter has begun to end.
    with broker.lock("key"):
        pass

threading.Thread(target=work).start()
"""
TASKS = {
    "closed": "with broker, broker.lock('key'): pass",
    "left open": "kept = threading.kept = broker\nwith broker.lock('key'): pass",
    "election": "with broker: broker.lead_sync('key', lambda ticket, stop: None)",
    "late thread": LATE_THREAD,
}


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("task", TASKS.values(), ids=TASKS)
def test_a_task_locks_and_its_interpreter_ends(threaded, task):
    address = threaded.address.replace("127.0.0.1", "localhost")  # A name needs the resolver's thread.
    command = [sys.executable, "-c", PROGRAM, address, task]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    assert (threaded.server.log[-1].opcode, threaded.locks.holder(b"key")) == (frames.RELEASE, None)
