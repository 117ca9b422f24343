"""Several permits in one call. The conformance scenarios cover the frames."""

import pytest

from ticketing import InvalidInputError, LockTimeout, TicketBroker, TicketError
from ticketing.client.net.direct import DirectConnection
from ticketing.protocol import frames
from ticketing.protocol.inspection import HolderInfo, KeyInfo, format_state


@pytest.fixture
def masks(threaded):
    """The server grants each request the next of these masks, and times out when none is left."""
    masks: list[int] = []

    def answer(request):
        if request.opcode == frames.RELEASE:
            request.released()
        elif masks:
            token, mask = len(threaded.server.log), masks.pop(0)
            if mask.bit_count() == 1:
                request.session.send(
                    frames.encode_permit(token, request.ident, mask.bit_length() - 1, 0, request.key)
                )
            else:
                request.session.send(frames.encode_permits(token, request.ident, mask, 0, request.key))
        else:
            request.timeout()

    threaded.server.answer = answer
    return masks


@pytest.fixture
def broker(threaded):
    with TicketBroker([threaded.address]) as broker:
        yield broker


@pytest.mark.parametrize("weight", [0, -1, 9, 2.0, True, "2", None, [2]])
def test_an_invalid_weight_is_refused(broker, weight):
    with pytest.raises(
        InvalidInputError, match="weight: expected an integer from 1 to the limit, 8"
    ) as caught:
        broker.semaphore("gpu", 8, weight=weight)
    assert caught.value.field == "weight"


def test_reentry_reuses_a_ticket_of_at_least_the_weight(broker, masks):
    masks += 0b111, 0b1111_0000

    def gpus(weight):
        return broker.semaphore("gpu", 8, weight=weight, reentrant=True)

    with gpus(3) as outer, gpus(3) as same, gpus(1) as smaller, gpus(4) as larger:
        assert outer is same is smaller
        assert (outer.slots, larger.slots) == ((0, 1, 2), (4, 5, 6, 7))


@pytest.mark.parametrize(
    ("mask", "weight", "explanation"),
    [
        (0b11, 6, None),
        (
            0b11,
            7,
            "holds 2 of the 8 permits of 'gpu', so it waits for itself; .* take the larger weight first",
        ),
        (0b11111, 4, "holds 5 of the 8 permits of 'gpu', so it waits for itself; .* pass reentrant=True"),
        (0xFF, 1, "holds 'gpu', so it waits for itself"),
    ],
)
def test_a_caller_waits_for_itself_only_if_the_weights_exceed_the_limit(
    broker, masks, mask, weight, explanation
):
    masks.append(mask)
    with (
        broker.semaphore("gpu", 8, weight=mask.bit_count()),
        pytest.raises(LockTimeout, match=explanation or "^6 permits of 'gpu' are not free$"),
    ):
        broker.semaphore("gpu", 8, weight=weight, wait=0).acquire_sync()


def test_events_have_the_weight(threaded, masks):
    events = []
    masks.append(0b1011)
    with TicketBroker([threaded.address], on_event=events.append) as broker:
        with broker.semaphore("gpu", 8, weight=3):
            pass
        with pytest.raises(LockTimeout):
            broker.semaphore("gpu", 8, weight=2, wait=0).acquire_sync()
    assert [(event.kind, event.weight) for event in events if event.key] == [
        ("asked", 3),
        ("acquired", 3),
        ("ended", 3),
        ("asked", 2),
        ("failed", 2),
    ]


def test_a_direct_connection_reads_a_weighted_grant(threaded, broker, masks, monkeypatch):
    granted, acquire = [], DirectConnection.acquire
    monkeypatch.setattr(
        DirectConnection, "acquire", lambda *args: granted.append(acquire(*args)) or granted[-1]
    )

    def granted_directly():
        masks.append(0b10_0011)
        with broker.semaphore("gpu", 8, weight=3) as ticket:
            assert ticket.slots == (0, 1, 5)
        return any(granted)

    threaded.wait_until(granted_directly)


def test_adopt_refuses_a_grant_without_all_its_slots(threaded, broker):
    holder = HolderInfo(5, 0, 1000, 30, 8, 0, "job", "", (), weight=3, mask=0)
    state = format_state(KeyInfo(b"gpu", 1, 1, 0, b"", (holder,), 3))
    threaded.server.scripts_inspections = True
    threaded.server.answer = lambda request: request.session.send(frames.encode_state(request.ident, state))
    with pytest.raises(TicketError, match="lists 0 slots for the weight 3"):
        broker.adopt_sync("gpu", 5)
