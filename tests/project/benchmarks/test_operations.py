"""The benchmark of the operations still runs, and its ratios stay within a round. No test here judges speed."""

import pytest

from benchmarks.operations import measure, tables
from benchmarks.operations.plan import COMMAND, HTTP, OPERATIONS, PART, PLAIN, keys_of
from benchmarks.results import Results
from benchmarks.systems.ours import Standalone


def test_each_operation_is_compared_with_the_plain_lock_of_its_interface_column_and_round():
    results = Results()
    for interface, operation, callers, large, costs_us in (
        (COMMAND, "A listing", 1, True, (3000, 3000)),
        (COMMAND, PLAIN, 1, True, (1000, 1500)),
        ("Go", "Reader", 256, False, (200, 150)),
        ("Go", PLAIN, 256, False, (100, 50)),
        ("Go", PLAIN, 256, True, (7, 7)),
    ):
        labels = {"interface": interface, "operation": operation, "callers": callers, "large": large}
        for number, cpu_us in enumerate(costs_us):
            results.add(PART, PART, labels | {"round": number, "cpu_us": cpu_us})
    assert tables.table(results).splitlines()[2:] == [
        "| Go | Plain lock |  |  | 75 (50 to 100) µs | 7 µs |",
        "| Go | Reader |  |  | 2.50 (2.00 to 3.00) |  |",
        "| Command | Plain lock |  | 1,250 (1,000 to 1,500) µs |  |  |",
        "| Command | A listing |  | 2.50 (2.00 to 3.00) |  |  |",
    ]


@pytest.mark.slow
def test_the_python_worker_holds_what_each_operation_names():
    with (
        Standalone() as node,
        measure.warm_workers(node, ["Python", HTTP], seconds=0) as workers,
        node.broker() as broker,
    ):
        for worker, _ in workers.values():
            for title, operation in OPERATIONS.items():
                keys = keys_of(title, measure.new_prefix(), 0)
                worker.prepare([keys], **operation._replace(call=operation.call or "inspect")._asdict())
                (held,) = broker.inspect_sync(keys[0]).holders
                assert held.keys == tuple(keys)
                assert (held.shared, held.limit or 0, held.weight) == operation[1:4]
