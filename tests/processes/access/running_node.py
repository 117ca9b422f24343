"""A node in this process that has one token of each kind."""

import contextlib
import io
import time

from tests.support.wire import WireSession
from ticketing.protocol import frames
from ticketing.protocol.rights import Rights
from ticketing.server.node.node import Node
from ticketing.server.node.settings import NodeSettings, NodeSpec
from ticketing.server.service import Listeners, Service
from ticketing.server.shell.log import Log
from ticketing.server.shell.settings import ServerSettings, ShellLimits

NAMED = {
    "named": Rights("named"),
    "quota": Rights("quota", max_held=100, max_waiting=100),
    "one": Rights("one", max_held=1),
    "scoped": Rights("scoped", (b"billing/",)),
    "two-prefixes": Rights("two-prefixes", (b"shop/", b"billing/"), 100, 100),
}
LEASE = 200


@contextlib.asynccontextmanager
async def running_node(folder):
    """Yield a serving node and a function that opens sessions. A token's text is its name in `ALLOWED`."""
    node = NodeSettings(
        place="node-1",
        places=(NodeSpec("node-1", "127.0.0.1:0", "", ""),),
        standalone=True,
        permit_made_ms=time.time_ns() // 1_000_000,
        client_tokens=("full",),
        named_tokens=tuple(NAMED.items()),
    )
    settings = ServerSettings(
        node=node,
        listen_client="127.0.0.1:0",
        state_dir=folder,
        admin_tokens=("admin",),
        limits=ShellLimits(refusal_delay_s=0),
    )
    async with contextlib.AsyncExitStack() as stack:
        log = stack.enter_context(contextlib.closing(Log(io.StringIO(), form="text")))
        service = Service(settings, Listeners(settings), log, Node, descriptors=1024)
        service.start()
        stack.push_async_callback(service.close)

        async def connect(token, *, current=True):
            session = await WireSession.open(service.spec.client, token)
            stack.push_async_callback(session.close)
            if current:
                session.send(frames.encode_w(0, 0, 0, [b"-"], 0, 1, 1))
            return session

        assert (await (await connect("full")).acquire(b"ready", 30, LEASE)).what == "G"
        yield service, connect
