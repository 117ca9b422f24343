"""Says which tests a run has left out. With xdist, pytest does not even count them."""

from collections import Counter

import pytest

_selected: Counter[str] = Counter()
_left_out: Counter[str] = Counter()


def _folders(items):
    return [item.nodeid.split("/")[1] for item in items]


def pytest_addoption(parser):
    parser.addoption("--left-out", action="store_true", help="count the deselected tests of each folder")


def pytest_deselected(items):
    _left_out.update(_folders(items))


def pytest_collection_finish(session):
    _selected.update(_folders(session.items))
    if hasattr(session.config, "workeroutput"):
        session.config.workeroutput["left_out"] = (dict(_selected), dict(_left_out))


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node):
    """Every worker collects all tests, so the counts of one are enough."""
    if not _selected and (counts := getattr(node, "workeroutput", {}).get("left_out")):
        _selected.update(counts[0])
        _left_out.update(counts[1])


def pytest_terminal_summary(terminalreporter, config):
    if not config.getoption("--left-out") or not _left_out:
        return
    every = _selected + _left_out
    terminalreporter.section(f"left out: {_left_out.total():,} of {every.total():,} tests")
    for folder, count in _left_out.most_common():
        terminalreporter.line(f"tests/{folder:<12} {count:>6,} of {every[folder]:,}")
    terminalreporter.line("`make test-slow` and `make test-exhaustive` run these. See tests/README.md.")
