"""A node's default memory limit holds what its default limits admit, by the rule in docs/operations/plan.md."""

import tracemalloc

import yaml

from tests.deploy.generate import init, manifests, pod_hosts
from tests.support.source_tree import PROJECT
from ticketing.server.locks.commands import GrantAnyLimit
from ticketing.server.locks.table.table import LockTable
from ticketing.server.locks.token_names import holder_label
from ticketing.server.node.settings import NodeLimits
from ticketing.server.raft.types import MIB

OTHER_BYTES = 900 * MIB
ALLOCATOR_BYTES = 240
"""What a process needs for a permit beyond what Python has asked for."""
COUNT = 3_000


def bytes_of_the_largest_permit():
    table = LockTable(1)
    tracemalloc.start()
    for number in range(COUNT):
        # One such character makes Python store the whole label with four bytes for each.
        label = holder_label("n" * 64, "t" * 32, f"\N{TICKET}{number:252}")
        table.apply([GrantAnyLimit((b"%0128d" % number,), 5, 1, 9, 0, label)], 0)
    used, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    return used / COUNT + ALLOCATOR_BYTES


def test_limit_holds_two_full_tables_of_the_largest_permits(tmp_path):
    chart = yaml.safe_load((PROJECT / "ticketing/deploy/chart/values.yaml").read_text())
    (container,) = manifests(init(tmp_path, pod_hosts()))["StatefulSet"]["spec"]["template"]["spec"][
        "containers"
    ]
    (limit,) = {each["resources"]["limits"]["memory"] for each in (chart, container)}
    needed = OTHER_BYTES + 2 * NodeLimits().keys * bytes_of_the_largest_permit()
    assert needed < int(limit.removesuffix("Gi")) * 1024 * MIB
