"""Merging the nodes' histories never suggests that two clients held one key."""

import pytest

from ticketing.operate.api_client.history import merged_history


class Reply:
    def __init__(self, since_ms, text):
        """`text` lists events oldest first: `+5@100` grants token 5 at 100 ms, and `-5@120` releases it."""
        events = []
        for word in text.split():
            token, time_ms = word[1:].split("@")
            what = "granted" if word[0] == "+" else "released"
            events.append({"what": what, "key": "k", "token": token, "time_ms": int(time_ms)})
        self.body = {"events": events[::-1], "since_ms": since_ms}


@pytest.mark.parametrize(
    ("oldest", "other", "expected"),
    [
        pytest.param("+1@10 -1@900", "+1@10 -1@20 +2@30", "+1@10 -1@30 +2@30", id="older version stalled"),
        pytest.param("+1@10", "+1@10 -1@10 +2@10", "+1@10 -1@10 +2@10", id="same millisecond"),
        pytest.param("+1@50 -1@60", "+2@40 -2@70", "+1@40 -1@40 +2@40 -2@70", id="clock stepped back"),
        pytest.param("+1@10", "+9@50 -9@60", "+9@50 -9@60", id="the end was not kept"),
        pytest.param("+1@10", "+9@50", "+1@10 +9@50", id="only grants"),
        pytest.param("+1@10 +2@20 -1@30", "+1@10 +2@20 -1@30", "+1@10 +2@20 -1@30", id="real overlap"),
    ],
)
def test_merge(oldest, other, expected):
    merged = merged_history([Reply(2, other), Reply(1, oldest)], 100)
    assert merged["events"] == Reply(0, expected).body["events"]


@pytest.mark.parametrize(
    ("slot", "ranges", "outdates"), [(5, None, True), (2, "2,4-6", True), (2, "2-4", False)]
)
def test_a_later_grant_of_any_of_its_slots_outdates_a_weighted_grant(slot, ranges, outdates):
    lagging, other = Reply(1, "+1@10"), Reply(2, "+9@50 -9@60")
    lagging.body["events"][0] |= {"slot": 0, "slot_ranges": "0-1,5"}
    for event in other.body["events"]:
        event |= {"slot": slot, "slot_ranges": ranges}
    tokens = {event["token"] for event in merged_history([other, lagging], 100)["events"]}
    assert ("1" not in tokens) == outdates
