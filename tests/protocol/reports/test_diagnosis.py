"""The diagnosis, from any subset of the nodes' statuses."""

import itertools

import pytest

from tests.support.statuses import outsider, voter
from ticketing.protocol.reports.diagnosis import FIRST_PRECONDITION, NO_OLD_NODE, diagnose
from ticketing.protocol.reports.models import NodeStatus, parse
from ticketing.protocol.reports.platforms import Platform, Site

FORM = "ticketing form"
START, STATUS, CLOCK = "ticketing node start", "ticketing status", "ticketing clock"
SKEWED = {
    "gate": "closed",
    "delta_ms": 500,
    "peers": [{"place": "node-2", "verdict": "outside", "difference_ms": 900}],
}
EXITED = {"has_permit": False, "lost_voters": ["node-2", "node-3"]}


def diagnosis_of(bodies, **options):
    """Diagnose, and check that any mention of `form` follows its precondition."""
    diagnosis = diagnose([parse(NodeStatus, body) for body in bodies], **options)
    before, mentioned, after = str(diagnosis.prose).partition(FORM)
    if mentioned:
        assert (FIRST_PRECONDITION if after.startswith(" --first") else NO_OLD_NODE) in before
    assert diagnosis.command in str(diagnosis.advice)
    return diagnosis


def cases():
    return {
        "nothing": ([], "no_response", START),
        "leader": ([voter(1, leads=1, down=[3])], "serving", ""),
        "follower alone": ([voter(2, leads=1)], "serving", ""),
        "leader just died": ([voter(2, leads=1, down=[1])], "electing", STATUS),
        "leader cut off": ([voter(1, leads=1, down=[2, 3], clock=SKEWED)], "majority_unreachable", START),
        "others elect": ([voter(1, leads=1, down=[2, 3]), voter(2, down=[1])], "electing", STATUS),
        "two exited": ([voter(1, down=[2, 3], membership=EXITED)], "majority_lost", START),
        "two restarted": ([voter(1, restarted=[2, 3])], "majority_lost", FORM),
        "clocks": ([voter(1, leads=1, clock=SKEWED), voter(2, leads=1)], "clocks_apart", CLOCK),
        "countdown": ([voter(1, serves_in_s=9)], "waiting_for_leases", STATUS),
        "countdown, cut off": ([voter(1, serves_in_s=9, down=[2, 3])], "majority_unreachable", START),
        "standalone countdown": (
            [voter(1, size=1, standalone=True, serves_in_s=9)],
            "waiting_for_leases",
            STATUS,
        ),
        "standalone start": ([outsider(1, size=1) | {"standalone": True}], "electing", STATUS),
        "first start": ([outsider(1, permit=True, down=[2, 3])], "waiting_for_nodes", START),
        "first start, clocks": (
            [outsider(1, permit=True) | {"clock": SKEWED}],
            "clocks_apart",
            CLOCK,
        ),
        "one lacks a permit": (
            [outsider(1, permit=True), outsider(2)],
            "majority_lost",
            FORM,
        ),
        "forming": ([outsider(1, forming=True), outsider(2)], "waiting_for_nodes", STATUS),
        "rejoining": ([outsider(1, members=[2, 3])], "waiting_for_nodes", STATUS),
        "restarted alone": ([outsider(1, down=[2, 3])], "majority_unreachable", START),
        "all restarted": ([outsider(1)], "majority_lost", FORM),
    }


@pytest.mark.parametrize("name", cases())
def test_state_and_next_command(name):
    bodies, state, command = cases()[name]
    diagnosis = diagnosis_of(bodies)
    assert (diagnosis.state, diagnosis.command) == (state, command)
    assert diagnosis_of(bodies, site=Site(Platform.LOCAL)).command == (
        f"{START} --all" if command in (START, FORM) else command
    )
    on_kubernetes = diagnosis_of(bodies, site=Site(Platform.KUBERNETES))
    assert on_kubernetes.command == ("kubectl get pods" if command == START else command)
    assert START not in str(on_kubernetes.prose)


@pytest.mark.parametrize(
    ("hosts", "platform"),
    [
        (["127.0.0.1", "[::1]", "localhost"], Platform.LOCAL),
        (["10.0.0.1", "locks.svc.example.com"], Platform.HOSTS),
        (["node-1.ticketing.default.svc", "a-node-2.a.shop.svc.cluster.local"], Platform.KUBERNETES),
    ],
)
def test_the_addresses_reveal_the_platform(hosts, platform):
    assert Platform.of(f"{host}:7225" for host in hosts) is platform


def test_cause_has_the_countdown_and_the_missing_nodes():
    diagnosis = diagnosis_of([voter(1, serves_in_s=16.2)])
    assert (diagnosis.remaining_s, "17 s" in str(diagnosis.cause)) == (16.2, True)
    cause = diagnosis_of([outsider(1, permit=True, down=[3])]).cause
    assert ("node-2" in cause, "node-3" in cause) == (False, True)


@pytest.mark.parametrize("size", [3, 5])
def test_majority_is_reported_lost_exactly_when_a_majority_has_restarted(size):
    kinds = ("member", "silent", "restarted")
    for fates in itertools.combinations_with_replacement(kinds, size):
        members, down, restarted = ([n for n, fate in enumerate(fates, 1) if fate == kind] for kind in kinds)
        bodies = [voter(n, size=size, down=down, restarted=restarted) for n in members]
        bodies += [outsider(n, size=size, down=down, members=members) for n in restarted]
        for count in range(1, len(bodies) + 1):
            for visible in itertools.combinations(bodies, count):
                diagnosis = diagnosis_of(visible)
                assert (diagnosis.state == "majority_lost") == (len(restarted) > size // 2), fates
                assert (FORM in str(diagnosis.advice)) == (len(members) <= size // 2), fates
