"""A reference server without any lock logic, which shows the cost of sockets, framing and the event loop.

Run it as `python -m benchmarks.systems.null PORT`.
"""

from __future__ import annotations

import sys

import uvloop

from benchmarks.systems.processes import HOST
from benchmarks.systems.reference import ReferenceSystem
from benchmarks.systems.wire_server import WireServer, WireSession
from ticketing.protocol import frames
from ticketing.protocol.decoder import Request


class NullServer(WireServer):
    """Answers every request with success."""

    def __init__(self) -> None:
        super().__init__()
        self._token = 0

    def handle(self, session: WireSession, requests: list[Request]) -> None:
        token = self._token
        append = session.out.append
        for op, _wait, _lease, ident, key in requests:
            if op == frames.Q:
                token += 1
                append(frames.encode_granted_waited(token, ident, 0, key))
            elif op == frames.ACQUIRE:
                token += 1
                append(frames.encode_granted(token, ident, key))
            elif op == frames.RELEASE:
                append(frames.encode_released(ident, key))
        self._token = token
        session.flush()


class Null(ReferenceSystem):
    """One process."""

    name = "null"
    title = "null server"
    promises = "nothing: every acquire is granted at once"
    module = "benchmarks.systems.null"


if __name__ == "__main__":
    uvloop.run(NullServer().serve(HOST, int(sys.argv[1])))
