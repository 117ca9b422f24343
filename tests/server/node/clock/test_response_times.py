"""What counts towards a peer's usual response time."""

import pytest

from ticketing.common.units import MS, SECOND
from ticketing.server.node.clock.response_times import ResponseTimes


def usual_ms(delays_ms, silent_s=0):
    """Probe once a second. The replies arrive in order, as on a TCP connection."""
    times, now_ns = ResponseTimes(), 0
    for second, delay_ms in enumerate(delays_ms):
        now_ns = max(now_ns, second * SECOND + delay_ms * MS)
        times.add(second * SECOND, now_ns)
    usual_ns = times.usual_ns(now_ns + silent_s * SECOND)
    return None if usual_ns is None else usual_ns / MS


@pytest.mark.parametrize(
    ("delays_ms", "expected_ms"),
    [
        pytest.param([100] * 19, None, id="a new peer"),
        pytest.param([100] * 20, 100, id="delay"),
        pytest.param([1_500] * 40, 1_500, id="slower than the probes"),
        pytest.param(([1] * 9 + [201]) * 6, 21, id="loss"),
        pytest.param([1] * 20 + [25_000] + [1] * 30, 1, id="one stall"),
        pytest.param([1] * 20 + [300] * 10, 1, id="one short rush"),
        pytest.param([100] * 60 + [1] * 50, 1, id="repaired"),
    ],
)
def test_only_lasting_slowness_counts(delays_ms, expected_ms):
    assert usual_ms(delays_ms) == expected_ms


def test_a_silent_peer_has_no_response_time():
    assert usual_ms([1] * 60, silent_s=11) is None
