"""A seeded history of every kind of grant, and seeded searches of it.

Older versions run this file too, so it imports no other test. They get one JSON argument with the arguments of `run`.
"""

import json
import sys
from contextlib import closing
from pathlib import Path
from random import Random
from types import SimpleNamespace

import msgspec

from ticketing.protocol.fields import SHARED
from ticketing.server.history import store as store_module
from ticketing.server.locks.table.record import Ended, GroupRecord, LockRecord
from ticketing.server.locks.token_names import holder_label
from ticketing.server.node.management.history import HistoryQueries, Search
from ticketing.server.node.management.recorder import Batch, Cause
from ticketing.server.shell.settings import HistorySettings

START_MS, FIRST_TOKEN = 1_800_000_000_000, 1 << 50
SECONDS = 40
END_MS = START_MS + 1_000 * SECONDS
ODD_KEYS = [
    key.encode() for key in ("좌석/1", "a\0b", "'%_\"\\", "007", "s", "seat/1", "seat/10", "x/seat/1")
]
KEYS = ODD_KEYS + [b"seat/%d" % number for number in range(11, 200)]
NAMES = ["", "shop web-1 17", "shop web-10 17", "cron", "결제 web-1"]
NOTES = ["", "", "order 17", "order 170", "order-17,vip", "a17", "a [*]", "주문17", "web-1"]


def batches(seed, busy):
    """Yield a batch for each second, with up to `busy` changes. A few are lost, which leaves gaps."""
    draw, token, held = Random(seed), FIRST_TOKEN, []
    for second in range(SECONDS):
        from_ms = START_MS + 1_000 * second
        batch = Batch(str(second), from_ms, str(second + 1), from_ms + 1_000, reached_ms=from_ms + 1_000)
        first, changes = token, draw.choice([1, 3, busy // 20, busy])
        token += 100_000 if second % 10 == 9 else 0  # A recovery skips fencing tokens.
        for change in range(changes):
            now_ms = from_ms + change * 1_000 // changes
            if draw.random() < len(held) / 50:
                record = held.pop(draw.choice([-1, -1, -1, draw.randrange(len(held))]))
                how = draw.choice(["released"] * 20 + ["expired", "revoked", "taken"])
                by = holder_label("other", draw.choice(["", "team"])) if how == "taken" else ""
                batch.ends.append(Ended(record, 0, token, now_ms, how == "expired", by))
                if how == "revoked":
                    batch.revocations[record.token] = Cause("kim", draw.choice(["", "stuck"]))
            else:
                held.append(_grant(draw, token, now_ms, {key for each in held for key in each.keys}))
                token += 1
        batch.running += [each for each in held if each.token >= first or second % 15 == 0]
        if draw.random() < 0.05:
            batch.dropped_from_ms = from_ms
        if second % 13 != 12:
            yield second, batch


def _grant(draw, token, now_ms, taken):
    label = holder_label(draw.choice(NAMES), draw.choice(["", "team"]), draw.choice(NOTES))
    kind, keys = draw.choice(["plain"] * 8 + ["set", "permit", "reader"]), set()
    while len(keys) < (3 if kind == "set" else 1):
        keys |= {draw.choice(KEYS)} - taken
    record = (LockRecord if kind == "plain" else GroupRecord)(min(keys), token, 0, 1, label, 30, now_ms, 0)
    if kind == "set":
        record.keys = tuple(sorted(keys))
    elif kind != "plain":
        record.keys, record.limit, record.slot = (
            (kind.encode(),),
            9 if kind == "permit" else SHARED,
            token % 9,
        )
    return record


def record(store, seed, busy, first=0, end=SECONDS):
    """Write the batches of some seconds, each with an event."""
    for second, batch in batches(seed, busy):
        if first <= second < end:
            store.write([batch], batch.to_ms, [{"number": second + 1, "time_ms": batch.to_ms}])
            assert store.fault is None, store.fault


def searches(seed, count):
    draw = Random(seed)
    for _ in range(count):
        choices = {
            "holder": ["web-1", "shop", "17", "결제", "web", "shop web-1"],
            "note": ["17", "order 17", "[*]", "주문", "x", "web-1"],
            "kinds": [("expired", "revoked"), ("granted",), ("released",), ("granted", "expired")],
            "since_ms": range(START_MS, END_MS),
            "until_ms": range(START_MS, END_MS),
            "limit": [1, 7, 1_000],
        }
        if draw.random() < 0.5:
            choices["key"] = ODD_KEYS + [b"permit", b"reader"] * 2
        else:
            choices["prefix"] = [b"s", b"seat/1", "좌".encode(), b"eat", b"'%"]
        search = Search(**{name: draw.choice(each) for name, each in choices.items() if draw.random() < 0.4})
        token = FIRST_TOKEN + draw.randrange(40) if draw.random() < 0.1 else 0
        yield search._replace(token=token, until_ms=max(search.since_ms, search.until_ms))


def searched(store, search, now_ms=END_MS):
    if not hasattr(store_module, "SearchJob"):  # Up to version 1.9, a search has one turn.
        return store.search(search, now_ms)
    job = store_module.SearchJob(search)
    while (stored := store.advance(job, now_ms)) is None:
        pass
    return stored


def page_of(store, search, after=0):
    page = msgspec.json.encode(store.grants(search, int(after), END_MS))
    return json.loads(page, object_hook=without_waits)


def without_waits(value):
    """Leave out the fields that the versions up to 1.10 neither store nor show."""
    later = ("waited_ms", "limit", "calls", "weight", "slot_ranges")
    return {name: each for name, each in value.items() if name not in later}


def exported(store, search=Search()):  # noqa: B008
    """Return the last page, with the grants of all pages."""
    grants, page = [], {"next": "0"}
    while page["next"]:
        page = page_of(store, search, page["next"])
        grants += page["grants"]
    return page | {"grants": grants}


def answers(store, seed, count):
    """Return what the routes would say to the seeded searches, to their exports, and about the events."""
    found = [{"export": exported(store), "events": store.events(1 << 62)}]
    for search in searches(seed, count):
        body = HistoryQueries.events(SimpleNamespace(stale=False), search, [], searched(store, search))
        for event in body[
            "events"
        ]:  # These repeat the export, and the versions that we compare with lack them.
            event.pop("ended_ms", None), event.pop("outcome", None)
        label = repr(search[:7])  # Later releases have more fields.
        found.append({"search": label, "body": body, "export": exported(store, search)})
    return json.loads(json.dumps(found), object_hook=without_waits)


def run(folder, seed, busy, first, end, count, turn_s=None):
    if turn_s is not None:
        # In version 1.10 the store converts the old file itself.
        converter = sys.modules.get("ticketing.server.history.format1.migration", store_module)
        converter.TURN_S = turn_s
    with closing(store_module.HistoryStore(Path(folder), HistorySettings())) as store:
        record(store, seed, busy, first, end)
        return answers(store, seed, count)


if __name__ == "__main__":
    print(json.dumps(run(**json.loads(sys.argv[1]))))
