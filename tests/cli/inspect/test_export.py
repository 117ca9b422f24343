"""`locks history --export` against nodes that differ or fail."""

import csv
import json
from random import Random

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
        ("", ["seat-17", "좌석/1", 'a,"b";c']),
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


@pytest.mark.parametrize("delimiter", ",;")
def test_no_cell_is_a_formula_wherever_a_spreadsheet_splits(fake_admin, run_cli, delimiter):
    draw = Random(0)
    texts = ["".join(draw.choices('x;;=+-@", \t', k=draw.randrange(1, 6))) for _ in range(2_000)]
    grants = [{"token": str(n), "key": text, "note": text, "why": text} for n, text in enumerate(texts, 1)]
    fake_admin.on("GET", PATH, {"grants": grants})
    lines = run_cli("locks", "history", "--export", "csv")[1].splitlines()
    cells = [cell for line in lines for row in csv.reader([line], delimiter=delimiter) for cell in row]
    assert len(cells) > len(texts)
    assert [cell for cell in cells if cell.lstrip().startswith(tuple("=+-@"))] == []


def gap(why, from_ms=10, to_ms=20):
    return {"from_ms": from_ms, "to_ms": to_ms, "why": why}


@pytest.mark.parametrize(
    ("causes", "code"),
    [
        (["not_recorded", "sampled", None], 0),
        (["stopped", "stopped", "stopped"], 0),
        (["stopped", "stopped", "not_recorded"], 9),
        (["sampled", "sampled", "sampled"], 9),
        (["stopped", "stopped", "down"], 7),
    ],
)
def test_export_fails_if_every_node_may_have_lost_a_grant(fake_admin, run_cli, causes, code):
    for node, why in zip(fake_admin.servers, causes, strict=True):
        page = {"grants": [{"token": "1", "key": "k"}], "since_ms": 1, "gaps": [gap(why)] if why else []}
        fake_admin.on("GET", PATH, page, node)
        if why == "down":
            fake_admin.stop(node)
    strict, lenient = (run_cli("locks", "history", "-o", "jsonl", *more) for more in ([], ["--allow-gaps"]))
    assert (strict[0], lenient[0], "--allow-gaps" in strict[2]) == (code, 0, code != 0)
    assert json.loads(strict[1])["key"] == json.loads(lenient[1])["key"] == "k"


def test_export_keeps_a_gap_that_closes_behind_it(fake_admin, run_cli):
    pages = paged(dict.fromkeys(range(1, 7)), 2)

    def converting(request):
        return pages(request) | {
            "since_ms": 1,
            "gaps": [] if "after" in request.query else [gap("not_recorded")],
        }

    fake_admin.on("GET", PATH, converting)
    code, out, _ = run_cli("locks", "history", "-o", "jsonl")
    assert (code, len(out.splitlines())) == (9, 6)


def test_pages_that_do_not_advance_end_the_export(fake_admin, run_cli):
    fake_admin.on("GET", PATH, {"grants": [], "next": "3", "newest_token": "9"})
    code, _, err = run_cli("locks", "history", "-o", "jsonl")
    assert (code, "out of order" in err) == (1, True)
