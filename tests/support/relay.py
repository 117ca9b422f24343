"""A proxy in front of a database that counts round trips, and holds or cuts a chosen one.

It knows no protocol: a round trip begins whenever a client sends after the server has.
"""

import contextlib
import socket
import threading


class Relay:
    """Forwards a loopback port to the Unix socket `target`. It calls `before_request` with what a client sends."""

    def __init__(self, target, before_request=lambda _data: None):
        self.target = target
        self._before_request = before_request
        self.trips = 0
        self.links = set()
        self.holding = threading.Event()
        self._resumed = threading.Event()
        self._trap = None
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def hold(self, trip, side):
        """Hold the "request" or the "answer" of a coming round trip until `resume`. The next trip is number 1."""
        self.holding, self._resumed = threading.Event(), threading.Event()
        self._trap = (self.trips + trip, side)

    def resume(self):
        self._trap = None
        self._resumed.set()

    def cut(self):
        """Break every connection, and drop what is held."""
        for link in list(self.links):
            _shut_down(*link)
        self.resume()

    def close(self):
        _shut_down(self._listener)
        self._listener.close()
        self.cut()

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=[self._listener.accept()[0]], daemon=True).start()

    def _serve(self, client):
        last_side = "answer"
        awake = (
            threading.Lock()
        )  # While `before_request` blocks, the client hears nothing, as if it were frozen.

        def forward(source, sink, side):
            nonlocal last_side
            with contextlib.suppress(OSError):
                while data := source.recv(65536):
                    if (last_side, side) == ("answer", "request"):
                        self.trips += 1
                    last_side = side
                    if self._trap == (self.trips, side):
                        self._trap, resumed = None, self._resumed
                        self.holding.set()
                        resumed.wait()
                    with awake:
                        if side == "request":
                            self._before_request(data)
                    sink.sendall(data)
            # The other direction may still hold the server's last message.
            with awake:
                _shut_down(sink)

        with client, socket.socket(socket.AF_UNIX) as server, contextlib.suppress(OSError):
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            server.connect(str(self.target))
            self.links.add((client, server))
            answers = threading.Thread(target=forward, args=(server, client, "answer"), daemon=True)
            answers.start()
            forward(client, server, "request")
            answers.join()
            self.links.remove((client, server))


def _shut_down(*sockets):
    for each in sockets:
        with contextlib.suppress(OSError):
            each.shutdown(socket.SHUT_RDWR)
