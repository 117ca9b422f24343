"""Decides which stage runs each test, and how the workers share a stage. tests/README.md gives the reasons."""

import itertools
import os
from pathlib import Path

import pytest

from tests.support.own_network import leave_shared_network
from tests.support.sampling import EXHAUSTIVE

_TESTS = Path(__file__).parents[1]
WORKERS_MAX = 8
"""Each worker collects all tests, so more of them would gain little."""

_SLOW = (
    "cli/inspect/test_exit_codes.py",
    "cli/locking/test_connection.py",
    "cli/locking/test_scripts_guide.py",
    "client/lifecycle/test_loops.py",
    "conformance/",
    "deploy/test_chart.py",
    "fencing/",
    "libraries/",
    "macos/",
    "operate/credentials/",
    "operate/membership/",
    "operate/settings/",
    "processes/chaos/",
    "processes/e2e/",
    "processes/field_reports/",
    "processes/hostile/",
    "processes/workload/",
    "project/benchmarks/",
    "project/examples/test_hot_item.py",
    "project/examples/test_python_shops.py",
    "server/admin/test_routes.py",
    "sim/mutants/",
    "sim/spin/",
    "tui/test_app.py",
)
"""These are slow as a whole or import the dependency group `slow`, so `make test` does not even import them."""

_DEADLINES = (
    "conformance/test_conformance.py",
    "processes/e2e/test_failover.py",
    "processes/e2e/test_leases.py",
    "processes/e2e/test_paused.py",
    "processes/e2e/test_stopping.py",
    "processes/procedures/test_upgrade.py",
)
"""The scripted scenarios and the clusters under load. A busy machine makes them miss the product's own deadlines."""

_COMPUTING = (
    "cli/test_advice.py",
    "deploy/test_admin_pod.py",
    "operate/credentials/test_certificates.py",
    "operate/credentials/test_generations.py",
    "operate/credentials/test_named_tokens.py",
    "operate/credentials/test_push.py",
    "operate/credentials/test_replace.py",
    "operate/credentials/test_resize.py",
    "operate/credentials/test_settings.py",
    "operate/credentials/test_state_machine.py",
    "operate/credentials/test_tokens.py",
    "processes/hostile/test_parsers.py",
    "project/compiled/",
)
"""These need only processor time. They count as `costly`, so their clock stands still while they wait for it."""

_VIRTUAL = (
    "operate/membership/",
    "operate/settings/",
    "protocol/",
    "server/locks/",
    "server/node/",
    "server/raft/",
    "sim/",
    *_COMPUTING,
)
"""These have no real deadlines, so they can wait for the processor as long as necessary."""

_FIRST = ("libraries/", "conformance/", "fencing/", "cli/", "client/", "gateway/", "project/")
"""The longest files start early, so that the workers end together."""

_WITH_PORTS = (
    "cli/nodes/",
    "cli/test_dev.py",
    "client/test_mutex.py",
    "gateway/",
    "operate/test_lookup.py",
    "project/compatibility/",
    "server/test_real_node.py",
    "server/test_run.py",
)
"""The files whose quick tests choose a port before they bind it, as a real node needs. Any slow test may do that too.

Without root, one worker runs all such tests, and its share limits what more cores can gain.
"""

_separate = pytest.StashKey[bool]()


def _name(path):
    return Path(os.path.relpath(path, _TESTS)).as_posix()


def stages_of(file):
    """Return the stages that collect a file: one of the slow ones, and perhaps the quick one."""
    slow = "deadlines" if file.startswith(_DEADLINES) else "virtual" if file.startswith(_VIRTUAL) else "rest"
    return {slow} if file.startswith(_SLOW) else {slow, "quick"}


def pytest_addoption(parser):
    stages = ("quick", "deadlines", "virtual", "rest")
    parser.addoption("--stage", choices=stages, help="collect only the files of this stage")


def pytest_configure(config):
    """Give each xdist worker a private loopback interface, if permitted."""
    config.stash[_separate] = hasattr(config, "workerinput") and leave_shared_network()


@pytest.hookimpl(optionalhook=True, wrapper=True)
def pytest_xdist_auto_num_workers():
    """Tests often wait for leases and elections, so it takes one more worker to keep the cores busy."""
    return min((yield) + 1, WORKERS_MAX)


def pytest_ignore_collect(collection_path, config):
    stage = config.getoption("--stage")
    if stage and collection_path.suffix == ".py":
        return stage not in stages_of(_name(collection_path)) or None
    return (stage == "quick" and f"{_name(collection_path)}/" in _SLOW) or None


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector):
    """Start each worker at another folder. In a fresh clone, all of them would otherwise compile every module."""
    report = yield
    if collector.path == _TESTS and (worker := getattr(collector.config, "workerinput", None)):
        first = len(report.result) * int(worker["workerid"].removeprefix("gw")) // worker["workercount"]
        report.result = report.result[first:] + report.result[:first]
    return report


def _mark_costly_cases(items):
    """Make the cases of a `costly` test slow, except for `quick` of them, which are evenly spread."""
    costly = [item for item in items if item.get_closest_marker("costly")]

    def function(item):
        return item.parent.nodeid, item.originalname

    for _, group in itertools.groupby(sorted(costly, key=function), function):
        cases = list(group)
        quick = cases[0].get_closest_marker("costly").kwargs.get("quick", 0)
        kept = {len(cases) * number // quick for number in range(quick)}
        for place, case in enumerate(cases):
            if place not in kept:
                case.add_marker(pytest.mark.slow)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config, items):
    """Distribute whole files. If workers share a loopback, one worker runs every test that binds ports."""
    names = {path: _name(path) for path in {item.path for item in items}}

    def group(item):
        file = names[item.path]
        slow = item.get_closest_marker("slow") or item.get_closest_marker("process")
        binds = file.startswith(_WITH_PORTS) or (slow and not file.startswith(_VIRTUAL))
        return "loopback" if binds and not config.stash[_separate] else file

    def order(item):
        folder = names[item.path].partition("/")[0] + "/"
        return _FIRST.index(folder) if folder in _FIRST else len(_FIRST), folder

    if not EXHAUSTIVE:
        config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker("exhaustive")])
        items[:] = [item for item in items if not item.get_closest_marker("exhaustive")]
    items.sort(key=order)
    for item in items:
        if item.get_closest_marker("framework"):
            item.add_marker(pytest.mark.costly)
    _mark_costly_cases(items)
    for item in items:
        if names[item.path].startswith(_SLOW):
            item.add_marker(pytest.mark.slow)
        if names[item.path].startswith(_COMPUTING):
            item.add_marker(pytest.mark.costly)
        item.add_marker(pytest.mark.xdist_group(group(item)))
