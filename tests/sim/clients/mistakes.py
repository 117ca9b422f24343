"""Invalid releases, extensions and cancels. Each must get `N` and change nothing."""

from random import Random

from tests.sim.history import History, Request
from ticketing.protocol import frames

RECENT = 20
NEVER_GIVEN = 1 << 61
"""Above every token of a run."""


def draw_mistake(rng: Random, history: History) -> tuple[str, bytes, int] | None:
    """Return an opcode, key and id: a refused owner, another key's fencing token, or an unused one."""
    if not history.requests:
        return None
    known = rng.choice(history.requests[-RECENT:])
    if known.op in "AQ" and known.answer in ("T", "B", "V"):
        return "C", known.key, known.ident
    token = NEVER_GIVEN + rng.randrange(1 << 32)
    if history.holds and rng.random() < 0.5:
        token = rng.choice(history.holds[-RECENT:]).token
    op = rng.choice("RX")
    for request in reversed(history.requests[-RECENT:]):
        if not any(hold.token == token and hold.key == request.key for hold in history.holds):
            return op, request.key, token
    return None


def encode_mistake(request: Request) -> tuple[str, bytes]:
    """Return the response kind and the request frame."""
    if request.op == "C":
        return "cancel", frames.encode_cancel(request.ident, request.key)
    if request.op == "X":
        return "extend", frames.encode_extend(request.ident, request.lease, request.key)
    return "release", frames.encode_release(request.ident, request.key)
