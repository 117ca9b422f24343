"""A forked child gets its own connections and never touches the parent's tickets."""

import subprocess
import sys

import pytest

from ticketing.protocol import frames

PROGRAM = """
import asyncio, gc, os, sys
from ticketing import BrokerClosed, Counters, TicketBroker

broker = TicketBroker([sys.argv[1]], on_event=Counters())
runner = asyncio.Runner()
if sys.argv[2] == "async":
    dropped = runner.run(broker.acquire("parent-dropped", 5, 30, 0))
else:
    dropped = broker.acquire_sync("parent-dropped", 5, 30, 0)

async def use():
    async with broker.lock("child", wait=0):
        pass

with getattr(broker, sys.argv[3])("parent") as entered:
    ticket = getattr(entered, "ticket", entered)
    if os.fork() == 0:
        del dropped
        gc.collect()
        ticket.close()
        for call in ticket.release_sync, ticket.extend_sync, lambda: asyncio.run(ticket.release()):
            try:
                call()
                sys.exit("the child used the parent's ticket")
            except BrokerClosed:
                pass
        asyncio.run(use())
        with broker.lock("child", wait=0):
            sys.exit(0)  # leaves both blocks and runs the exit hooks
    assert os.wait()[1] == 0
    assert ticket.extend_sync()
assert runner.run(dropped.release()) if sys.argv[2] == "async" else dropped.release_sync()
runner.close()
print(os.getpid())
"""


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("first_use", ["blocking", "async"])
def test_child_reconnects_and_leaves_the_parents_tickets_alone(threaded, first_use, new_lock):
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", PROGRAM, threaded.address, first_use]
    result = subprocess.run([*command, new_lock.__name__], capture_output=True, timeout=30, check=False)
    assert (result.returncode, result.stderr.decode()) == (0, "")
    log = threaded.server.log
    for request in log:
        from_parent = request.session.hello.split()[-1] == result.stdout.strip()
        assert from_parent == request.key.startswith(b"parent"), request
    released = [request.key for request in log if request.opcode == frames.RELEASE]
    assert released == [b"child", b"child", b"parent", b"parent-dropped"]


WITHOUT_HOOKS = """
import asyncio, ctypes, os, sys
from ticketing import TicketBroker

async def use(key):
    async with broker.lock(key) if sys.argv[2] == "lock" else await broker.acquire(key, 5, 30, 0):
        pass

sys.setswitchinterval(60)  # without the hooks, a child would wait for a thread that had asked to run
broker, loop = TicketBroker([sys.argv[1]]), asyncio.new_event_loop()
loop.run_until_complete(use("parent"))
if ctypes.PyDLL(None).fork() == 0:
    loop.run_until_complete(use("child"))
    os._exit(0)
os._exit(os.waitstatus_to_exitcode(os.wait()[1]))
"""


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("method", ["lock", "acquire"])
def test_child_that_reuses_the_loop_after_a_fork_from_c_opens_its_own_session(threaded, method):
    """uWSGI forks like this."""
    subprocess.run([sys.executable, "-c", WITHOUT_HOOKS, threaded.address, method], timeout=30, check=True)
    sessions = {request.key: request.session for request in threaded.server.log}
    assert sessions[b"child"] is not sessions[b"parent"]
