"""Runs every scenario against each client library. See tests/conformance/README.md."""

from collections.abc import Iterator

import pytest

from tests.conformance.exemptions import EXEMPT, exemption
from tests.conformance.library import LIBRARIES, Library
from tests.conformance.name_server import UnavailableError
from tests.conformance.runner import Outcomes, run_scenarios
from tests.conformance.scenarios import SCENARIOS, Scenario
from tests.support.needs import missing

pytestmark = pytest.mark.process

ALSO_RUN_TOGETHER = {
    "a_ticket_survives_a_leader_crash",
    "locks_keep_their_order_through_a_leader_crash",
    "the_client_leaves_a_paused_leader",
    "waiters_move_to_the_new_leader_after_a_graceful_stop",
}
"""CI runs these only for Python, because test_libraries_together.py takes every library through the same faults."""


@pytest.fixture(scope="module")
def outcomes(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory):
    """Return a function that runs all of a library's selected scenarios concurrently, once."""
    cases = [
        item.callspec.params
        for item in request.session.items
        if item.path == request.path and hasattr(item, "callspec")
    ]
    known: dict[str, Outcomes] = {}

    def run(library: Library) -> Outcomes:
        if library.name not in known:
            known[library.name] = {}  # If the harness itself fails, the next test must not start it again.
            selected = [case["scenario"] for case in cases if case["library"] is library]
            known[library.name] = run_scenarios(library, selected, tmp_path_factory.mktemp(library.name))
        return known[library.name]

    return run


def _cases() -> Iterator[object]:
    for library in LIBRARIES:
        for scenario in SCENARIOS:
            if not exemption(library, scenario.name):
                name = f"{scenario.subject}-{scenario.name}-{library.name}"
                repeat = scenario.name in ALSO_RUN_TOGETHER and library.name != "python"
                yield pytest.param(library, scenario, id=name, marks=pytest.mark.exhaustive if repeat else ())


@pytest.mark.parametrize(("library", "scenario"), list(_cases()))
def test_every_library_conforms(library: Library, scenario: Scenario, outcomes) -> None:
    if not library.command:
        missing(library.missing, optional=True)
    failure = outcomes(library)[scenario.name]
    if isinstance(failure, UnavailableError):
        missing(str(failure))
    if failure is not None:
        raise failure


def test_every_exemption_names_a_scenario() -> None:
    assert {scenario.name for scenario in SCENARIOS} >= EXEMPT | ALSO_RUN_TOGETHER
