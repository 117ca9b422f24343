"""The blocking API in programs that gevent or eventlet has monkey-patched."""

import ssl

import pytest

from tests.support.self_signed import certificate
from tests.support.threaded_server import ThreadedServer

pytestmark = pytest.mark.process

GEVENT = "import gevent as green, gevent.monkey; gevent.monkey.patch_all()\n"
EVENTLET = "import eventlet as green; green.monkey_patch()\n"
EARLY_IMPORT = "import ticketing.client\n"
PROGRAM = """
import asyncio, os, sys, time
from ticketing import Counters, TicketBroker

counters, inside = Counters(), []
broker = TicketBroker.from_config(addrs=sys.argv[1:], on_event=counters)

@broker.lock("green")
def work():
    inside.append(1)
    green.sleep(0.001)
    assert asyncio._get_running_loop() is None  # otherwise Django refuses queries
    assert len(inside) == 1
    return inside.pop()

workers = [green.spawn(work) for _ in range(50)]
print(sum(each.get() if hasattr(each, "get") else each.wait() for each in workers), counters.acquired)

with broker.lock("green", lease=2):
    with green.Timeout(0.05, False):
        work()
    deadline = time.monotonic() + 2.1
    while time.monotonic() < deadline:
        pass  # never yields, so only a real thread can extend the lease

for _ in range(10):  # a child that disturbs the parent's wake-ups does so only sometimes
    if os.fork() == 0:
        os._exit(work() + work() + work())
    assert work() + work() + work() == os.waitstatus_to_exitcode(os.waitpid(-1, 0)[1])
"""


@pytest.mark.parametrize(
    "patch",
    [GEVENT, EVENTLET, EARLY_IMPORT + GEVENT.replace("()", "(thread=False)"), EARLY_IMPORT + EVENTLET],
    ids=["gevent", "eventlet", "gevent-late-without-threads", "eventlet-late"],
)
def test_greenlets_share_a_broker(cluster, apps, patch):
    names = [node["client"].replace("127.0.0.1", "localhost") for node in cluster["nodes"]]
    assert apps.python("-c", patch + PROGRAM, *names).split() == ["50", "50"]


@pytest.mark.parametrize("early", ["", EARLY_IMPORT], ids=["patched first", "imported first"])
@pytest.mark.parametrize("patch", [GEVENT, EVENTLET], ids=["gevent", "eventlet"])
def test_descriptors_above_1023(cluster, apps, patch, early):
    program = """
import os, resource, sys
from ticketing import TicketBroker
resource.setrlimit(resource.RLIMIT_NOFILE, (2048, 2048))
while os.dup(2) < 1100:
    pass
with TicketBroker.from_config() as broker, broker.lock("high", wait=5):
    print("locked")
"""
    assert apps.python("-c", early + patch + program) == "locked\n"


@pytest.mark.parametrize("patch", [GEVENT, EVENTLET], ids=["gevent", "eventlet"])
def test_tls(apps, patch):
    pem = certificate(apps.folder)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pem)
    server = ThreadedServer(context)
    apps.callback(server.stop)
    program = f"""
from ticketing import TicketBroker
with TicketBroker([{server.address!r}], tls={str(pem)!r}) as broker, broker.lock("key", wait=5) as ticket:
    print(ticket.token)
"""
    assert apps.python("-c", patch + program) == "1\n"


@pytest.mark.parametrize("patch", [GEVENT, EVENTLET], ids=["gevent", "eventlet"])
def test_a_hook_that_yields_gets_every_event_in_its_callers_context(cluster, apps, patch):
    program = """
import contextvars
from ticketing import TicketBroker
request = contextvars.ContextVar("request", default=None)

def export(event):
    green.sleep(0.01)
    if event.key:
        print(event.kind, request.get())

with TicketBroker.from_config(on_event=export) as broker:
    request.set("sale")
    with broker.lock("context"):
        pass
print("closed")
"""
    *events, last = apps.python("-c", patch + program).splitlines()
    assert (sorted(events), last) == (["acquired sale", "asked sale", "ended sale"], "closed")


@pytest.mark.parametrize("ending", ["", "broker.close()", "del broker; gc.collect(); green.sleep(0.1)"])
@pytest.mark.parametrize("patch", [GEVENT, EVENTLET], ids=["gevent", "eventlet"])
def test_the_brokers_thread_ends_before_the_interpreter(cluster, apps, patch, ending):
    """The process can crash if the exiting interpreter kills a thread inside a greenlet."""
    program = """
import asyncio, atexit, gc
closed = []
atexit.register(lambda: print(len(closed)))  # runs after the library's hook

def close_slowly(loop, close=asyncio.SelectorEventLoop.close):
    green.sleep(0.3)
    closed.append(close(loop))

asyncio.SelectorEventLoop.close = close_slowly
from ticketing import TicketBroker
broker = TicketBroker.from_config()
with broker.lock("exit"):
    pass
"""
    assert apps.python("-c", patch + program + ending) == "1\n"


def test_a_loop_in_debug_mode_closes_without_a_log_handler(cluster, apps):
    """A greenlet may hold the handler's lock, and cannot run while the exit waits for the broker's thread."""
    program = """
import logging, os, sys
os.environ["PYTHONASYNCIODEBUG"] = "1"
from ticketing import TicketBroker
broker = TicketBroker.from_config()
with broker.lock("debug"):
    logging.basicConfig(level=logging.DEBUG, stream=sys.stdout)
"""
    assert "asyncio:Close <" not in apps.python("-c", GEVENT + program)
