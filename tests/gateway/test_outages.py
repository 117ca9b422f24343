"""The gateway answers 503, and not 423 or 429, while the node that it talks to has no majority."""

import pytest

from tests.support.fake_server import Server
from ticketing.protocol import frames


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize(
    ("wait", "has_majority", "code"),
    [(0, True, "busy"), (0, False, "unavailable"), (0.1, True, "timeout"), (0.1, False, "unavailable")],
)
async def test_only_a_leader_with_a_majority_refuses_a_request(start, wait, has_majority, code):
    def answer(request):
        if request.opcode == frames.CANCEL:
            request.not_held()
        elif has_majority if request.opcode == frames.INSPECT else not wait:
            request.busy()
        elif has_majority:
            request.timeout()

    server = Server()
    server.scripts_inspections, server.answer = True, answer
    server.tokens = ("secret",)
    await server.start()
    try:
        api = await start(addrs=(server.address,))
        assert await api.code("acquire", key="key", wait=wait) == code
    finally:
        await server.stop()


async def test_a_refusal_in_a_rush_is_a_timeout(start):
    def answer(request):
        if request.opcode == frames.Q:
            request.session.send(frames.encode_queue_full(request.ident, request.key))
        else:
            request.busy()

    server = Server()
    server.scripts_inspections = True
    server.answer, server.tokens = answer, ("secret",)
    await server.start()
    try:
        api = await start(addrs=(server.address,))
        assert await api.code("acquire", key="key", wait=200) == "timeout"
    finally:
        await server.stop()
