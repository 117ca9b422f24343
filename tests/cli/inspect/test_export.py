"""`locks history --export` against nodes that differ or fail."""

import csv
import json

import pytest

from tests.support.fake_admin import error

PATH = "/v1/history/grants"


def paged(grants, size, fails_after=99):
    def answer(request):
        after = int(request.query.get("after", 0))
        if after >= fails_after:
            return error(503, "no_history", "the disk failed")
        rest = [
            {"token": str(token), "key": "k", "outcome": end}
            for token, end in grants.items()
            if token > after
        ]
        return {
            "grants": rest[:size],
            "next": rest[size - 1]["token"] if rest[size:] else None,
            "newest_token": "9",
        }

    return answer


def test_nodes_fill_each_others_gaps_and_one_may_fail(fake_admin, run_cli):
    fake_admin.on("GET", PATH, paged({1: "released", 2: None, 5: "expired", 6: None}, 1), "node-1")
    fake_admin.on("GET", PATH, paged({2: "revoked", 3: "released", 4: "released", 5: None}, 3), "node-2")
    fake_admin.on("GET", PATH, paged(dict.fromkeys(range(1, 7)), 2, fails_after=2), "node-3")
    code, out, err = run_cli("locks", "history", "--export", "jsonl")
    rows = [(int(row["token"]), row["outcome"]) for row in map(json.loads, out.splitlines())]
    assert rows == list(enumerate(["released", "revoked", "released", "released", "expired", None], start=1))
    assert (code, "exported 6 rows" in err, "node-3 is left out" in err) == (0, True, True)


def test_export_fails_when_no_node_finishes(fake_admin, run_cli):
    fake_admin.on("GET", PATH, paged(dict.fromkeys(range(1, 7)), 2, fails_after=2))
    code, _, err = run_cli("locks", "history", "--export", "csv")
    assert (code, "incomplete, because every node failed after 2 rows" in err) == (1, True)


@pytest.mark.parametrize(
    ("mark", "texts"),
    [
        ("'", ["=1+1", "+82", "-1", "@a", " =1", "007", "12/3", "1e5", "TRUE", "MAR-1", "'a"]),
        ("", ["seat-17", "좌석/1", 'a,"b";=1']),
    ],
)
def test_keys_and_notes_stay_text_in_a_spreadsheet(fake_admin, run_cli, mark, texts):
    grants = [
        {"token": str(n), "key": text, "note": text, "granted_ms": 1_005} for n, text in enumerate(texts, 1)
    ]
    fake_admin.on("GET", PATH, {"grants": grants})
    out = run_cli("locks", "history", "--export", "csv")[1]
    rows = list(csv.DictReader(out.removeprefix("\ufeff").splitlines()))
    assert [(row["key"], row["note"]) for row in rows] == [(mark + text, mark + text) for text in texts]
    assert (rows[0]["token"], rows[0]["granted_utc"], rows[0]["why"]) == ("'1", "1970-01-01 00:00:01.005", "")
