"""What a real standalone node tells its monitors: the metrics of pools and pauses, and who may change those."""

from prometheus_client.parser import text_string_to_metric_families

from tests.support.raw_http import TOKEN, request, request_raw
from tests.support.standalone import standalone
from ticketing.protocol.rights import Rights
from ticketing.server.admin import metrics
from ticketing.server.node.management.controls import PAUSES_IN_STATUS


def test_metrics_count_all_controls_and_name_a_bounded_number(on_loop, tmp_path, monkeypatch):
    monkeypatch.setattr(metrics, "POOLS_LABELLED_MAX", 2)
    changes = [
        *({"action": "set", "key": name, "limit": 8} for name in "cba"),
        {"action": "disable", "key": "a", "slot": 3},
        {"action": "pause", "key": 'd"/', "prefix": True},
        *({"action": "pause", "key": f"k{number}"} for number in range(PAUSES_IN_STATUS)),
    ]

    async def scenario():
        async with standalone(tmp_path) as server:
            for change in changes:
                status, response = await request(
                    server.admin, "POST", "/v1/controls", change | {"reason": "r"}
                )
                assert status == 200, response
            return (await request_raw(server.admin, "GET", "/metrics"))[2].decode()

    found = [
        sample for family in text_string_to_metric_families(on_loop(scenario())) for sample in family.samples
    ]

    def series(name):
        samples = (sample for sample in found if sample.name == f"ticketing_{name}")
        return {tuple(value for _, value in sorted(each.labels.items())): each.value for each in samples}

    assert [series(name)[()] for name in ("pools", "disabled_slots", "pauses")] == [
        3,
        1,
        PAUSES_IN_STATUS + 1,
    ]
    assert series("pool_limit") == {("a",): 8, ("b",): 8}
    assert series("pool_in_service") == {("a",): 7, ("b",): 8}
    assert series("pool_in_use") == series("pool_waiting") == {("a",): 0, ("b",): 0}
    assert len(series("pause_age_seconds")) == PAUSES_IN_STATUS
    assert 0 <= series("pause_age_seconds")['d"/', "prefix"] < 600
    assert {("busy_paused",), ("busy_pool",)} <= series("lock_events_total").keys()


def test_the_status_tells_a_caller_whether_its_token_is_read_only(on_loop, tmp_path):
    async def scenario():
        async with standalone(tmp_path, read_only_tokens=(("viewer's token", Rights("viewer")),)) as server:
            responses = [
                await request(server.admin, "GET", "/v1/status", token=each)
                for each in (TOKEN, "viewer's token")
            ]
            return [body["process"]["read_only_caller"] for _, body in responses]

    assert on_loop(scenario()) == [False, True]
