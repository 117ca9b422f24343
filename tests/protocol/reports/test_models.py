"""Parsing tolerates nodes of other versions, and keys are displayed unambiguously."""

import itertools
import unicodedata

from hypothesis import given, settings

from tests.support.statuses import corrupted, outsider, replies, voter
from ticketing.cli.commands import clock
from ticketing.operate.api_client.health import cluster_health
from ticketing.operate.api_client.keys import display_key, with_token_name
from ticketing.protocol.reports.models import LockDetail, NodeStatus, parse


def test_unknown_missing_and_null_fields_are_tolerated():
    assert parse(NodeStatus, {"place": "a", "raft": None, "future": {"x": 1}}) == NodeStatus(place="a")
    assert parse(NodeStatus, [1]) == NodeStatus()


def test_a_wrong_type_loses_only_its_own_field():
    detail = parse(
        LockDetail, {"lock": {"key": "k", "lease_s": "x"}, "waiters": [7, {"name": "n", "owner": []}]}
    )
    assert (detail.lock.key, detail.lock.lease_s) == ("k", None)
    assert [(waiter.name, waiter.owner) for waiter in detail.waiters] == [("n", None)]


def test_the_voter_represents_a_node_that_is_being_replaced():
    members = [{"place": "a", "role": "learner", "lag": 9}, {"place": "a", "role": "voter", "lag": 1}]
    assert parse(NodeStatus, {"raft": {"members": members}}).raft.member("a").lag == 1


@settings(max_examples=100, deadline=None, derandomize=True)
@given(corrupted(voter(1, leads=1)), corrupted(outsider(2, permit=True)))
def test_any_status_gives_a_report(first, second):
    answers = replies(first, second, None)
    for report in (cluster_health(answers).as_json(), clock.report(answers).json):
        assert len(report["nodes"]) == 3


def test_canonically_equivalent_keys_never_look_the_same():
    parts = ["좌", "\u110c\u116a", "\xc5", "A\u030a", "\u212b", "\\u212b", "\u11a8", "(NFD)"]
    keys = {"".join(chosen) for size in (1, 2, 3) for chosen in itertools.product(parts, repeat=size)}
    assert len({unicodedata.normalize("NFC", display_key(key)) for key in keys}) == len(keys)


def test_client_name_cannot_imitate_a_token_name():
    assert with_token_name("worker", "billing") == "[billing] worker"
    assert with_token_name("[billing] worker", None) == '"[billing] worker"'
