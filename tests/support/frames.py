"""The references for `ticketing.server.wire`, and its requests in a form that tests can compare."""

from ticketing.protocol import frames
from ticketing.server.wire import ClientRequest, RequestDecoder

_FIELDS = ("op", "wait", "lease", "ident", "key")
_FURTHER_FIELDS = ("limit", "first_us", "now_us", "options", "key_set", "version", "token")


def encode_granted_waited(token: int, owner: int, waited_ms: int, key: bytes) -> bytes:
    """Encode `G` without the node's code."""
    return frames.GRANTED_WAITED_HEADER.pack(frames.GRANTED_WAITED, token, owner, waited_ms) + key + b"\n"


def encode_released(ident: int, key: bytes) -> bytes:
    """Encode the reply `R` without the node's code."""
    return frames.ID_HEADER.pack(frames.RELEASED, ident) + key + b"\n"


def decode_request(frame: bytes) -> ClientRequest:
    """Decode one valid frame."""
    (request,) = RequestDecoder().feed(frame)
    return request


def as_tuple(request: ClientRequest) -> tuple:
    """Return (opcode, wait, lease, id, key), followed by a dict of the further fields if any of them is set."""
    further = {name: value for name in _FURTHER_FIELDS if (value := getattr(request, name)) not in (0, None)}
    return (*(getattr(request, name) for name in _FIELDS), *([further] if further else []))


class TupleDecoder:
    """The node's `RequestDecoder`, whose requests pass through `as_tuple`."""

    def __init__(self) -> None:
        self._decoder = RequestDecoder()

    def __getattr__(self, name: str):
        return getattr(self._decoder, name)

    def feed(self, data: bytes) -> list[tuple]:
        return [as_tuple(request) for request in self._decoder.feed(data)]
