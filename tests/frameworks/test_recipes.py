"""The rate limit and OpenTelemetry recipes of the frameworks guide."""

import json
import time

import pytest

from tests.frameworks.harness import examples

pytestmark = pytest.mark.process

COLLECT_METRICS = """
import contextlib, json
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from ticketing import LockTimeout

reader = InMemoryMetricReader()
metrics.set_meter_provider(MeterProvider([reader]))
with broker.lock("measured"), contextlib.suppress(LockTimeout), broker.lock("taken", wait=0):
    pass
(scope,) = reader.get_metrics_data().resource_metrics[0].scope_metrics
print(json.dumps({
    f"{metric.name} {point.attributes['outcome']}": point.count
    for metric in scope.metrics for point in metric.data.data_points
}))
"""


def test_rate_limit_admits_ten_calls_a_second(rival):
    names = {"broker": rival}
    exec(examples("frameworks.md", "Limit a rate")[0], names)
    calls = []
    for _ in range(21):
        asked = time.monotonic()
        names["wait_for_turn"]()
        calls.append((asked, time.monotonic()))
    assert all(granted - asked >= 1 for (asked, _), (_, granted) in zip(calls, calls[10:], strict=False))
    assert calls[20][1] - calls[0][0] >= 2


def test_opentelemetry_records_waits_and_holds(apps, rival):
    with rival.lock("taken"):
        output = apps.python(
            "-c", examples("frameworks.md", "Export OpenTelemetry metrics")[0] + COLLECT_METRICS
        )
    assert json.loads(output) == {
        "lock.wait.duration acquired": 1,
        "lock.wait.duration timeout": 1,
        "lock.hold.duration released": 1,
    }
