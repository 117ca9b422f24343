"""The lock, member, event and metric routes of a real standalone node."""

import asyncio
import json
import string
import struct
from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
from prometheus_client.parser import text_string_to_metric_families

from tests.support.raw_http import TOKEN, EventReader, request, request_raw
from tests.support.standalone import standalone
from ticketing.server.admin import metrics, stream

Run = Callable[[Any], Any]


@pytest.fixture(autouse=True)
def no_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ticketing.server.admin.access.REFUSAL_DELAY_S", 0.0)


KEYS = ["a", "a/b", ".", "..", "a%2Fb", "100%", "좌석/1", "revoke", "?x=1", "{user}:1", "a\tb"]
KEYS += string.punctuation.replace(".", "")


def test_any_key_can_be_listed_shown_and_revoked(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with standalone(tmp_path) as server:
            tokens = {key: await server.hold(key) for key in KEYS}
            listed = await server.get("/v1/locks")
            assert [lock["key"] for lock in listed["locks"]] == sorted(KEYS, key=str.encode)
            for key, token in tokens.items():
                address = "/v1/locks/" + quote(key, safe="").replace(".", "%2E")
                detail = await server.get(address)
                assert (detail["lock"]["key"], detail["lock"]["token"]) == (key, str(token))
                body = {"token": str(token), "reason": "test"}
                status, response = await request(server.admin, "POST", f"{address}/revoke", body)
                assert (status, response["revoked"]) == (200, True)
                assert (await server.get(address))["lock"] is None

    on_loop(scenario())


def test_list_pages_prefixes_and_orders(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with standalone(tmp_path) as server:
            for number in range(5):
                await server.hold(f"s{number}", lease=60 - number)
            server.wait_for("s3")
            await server.client.writer.drain()
            page = await server.get("/v1/locks?limit=2&prefix=s")
            assert [lock["key"] for lock in page["locks"]] == ["s0", "s1"]
            page = await server.get(f"/v1/locks?limit=9&after={page['next']}")
            assert [lock["key"] for lock in page["locks"]] == ["s2", "s3", "s4"]
            assert page["next"] is None
            page = await server.get("/v1/locks?order=lease_left&limit=1")
            assert [lock["key"] for lock in page["locks"]] == ["s4"]
            page = await server.get("/v1/locks?order=queue")
            assert [(lock["key"], lock["waiting"]) for lock in page["locks"]] == [("s3", 1)]
            detail = await server.get("/v1/locks/s3")
            (waiter,) = detail["waiters"]
            assert waiter["lease_s"] == 7

    on_loop(scenario())


@pytest.mark.parametrize(
    "path",
    [
        "/v1/locks?limit=0",
        "/v1/locks?limit=1001",
        "/v1/locks?limit=x",
        "/v1/locks?limit=0000000019999",
        "/v1/locks?order=size",
        "/v1/locks?order=age&after=k",
        "/v1/locks?pre=x",
        "/v1/locks?prefix=a&prefix=b",
        "/v1/locks/k?after=x",
        "/v1/locks/" + "k" * 129,
        "/v1/locks/a%20b",
        "/v1/locks?holders=yes",
        "/v1/locks?search=a&contains=a",
        "/v1/history?kinds=granted,lost",
        "/v1/history?key=a%20b",
        "/v1/history?key=a&prefix=a",
        "/v1/history?ago_s=600",
        "/v1/history?since_ms=yesterday",
        "/v1/history?token=0",
        "/v1/history/grants?after=x",
        "/v1/history/usage?kinds=timed_out",
        "/v1/history/gave-up?kinds=granted",
        "/v1/history/gave-up?reverse=yes",
        "/v1/history/events?before=-1",
        "/v1/clients?limit=0",
        "/v1/waiters?limit=0",
        "/v1/waiters?order=age",
        "/v1/events?follow=no",
        "/v1/history?key=a&ago_s=-1",
        "/v1/hot?order=age",
        "/v1/events?kinds=none",
        "/v1/events?after=-1",
        "/v1/can-stop",
    ],
)
def test_invalid_parameters_are_rejected(on_loop: Run, tmp_path: Path, path: str) -> None:
    async def scenario() -> None:
        async with standalone(tmp_path) as server:
            status, response = await request(server.admin, "GET", path)
            assert (status, response["error"]["code"]) == (400, "bad_request")

    on_loop(scenario())


def test_revoke_hands_over_and_is_idempotent(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with standalone(tmp_path) as server:
            token = await server.hold("k")
            server.wait_for("k")
            body = {"token": str(token), "reason": "stuck job", "id": "r1"}
            first = await request(server.admin, "POST", "/v1/locks/k/revoke", body)
            assert first == (200, {"revoked": True, "next_token": str(token + 1)})
            assert await server.client.granted(b"k") == token + 1
            assert await request(server.admin, "POST", "/v1/locks/k/revoke", body) == first
            stale = {"token": token, "reason": "again"}
            status, response = await request(server.admin, "POST", "/v1/locks/k/revoke", stale)
            assert (status, response["revoked"]) == (200, False)
            server.service.log.flush()
            (line,) = [line for line in server.output.getvalue().splitlines() if "was revoked" in line]
            assert "The lock k was revoked (127.0.0.1: stuck job)." in line

    on_loop(scenario())


def test_repeated_announcement_reaches_the_node(on_loop, tmp_path, monkeypatch):
    """A node that leads for a second time has forgotten the first one."""
    announced = []
    monkeypatch.setattr(
        "ticketing.server.node.management.commands.Commands.replace",
        lambda _self, _name, *, command_id, **_: announced.append(command_id) or {},
    )

    async def scenario():
        async with standalone(tmp_path) as server:
            for _ in range(2):
                await request(server.admin, "POST", "/v1/members/node-1/replace", {"id": "r1"})

    on_loop(scenario())
    assert announced == ["r1", "r1"]


def test_revoke_needs_a_token_and_a_reason(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with standalone(tmp_path) as server:
            for body in (
                {"token": "1"},
                {"reason": "x"},
                {"token": "1", "reason": " "},
                {"token": "x", "reason": "x"},
            ):
                status, response = await request(server.admin, "POST", "/v1/locks/k/revoke", body)
                assert (status, response["error"]["code"]) == (400, "bad_request")

    on_loop(scenario())


def test_member_and_clock_routes_of_a_standalone_node(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with standalone(tmp_path) as server:
            members = await server.get("/v1/members")
            assert [member["place"] for member in members["members"]] == ["node-1"]
            assert (await server.get("/v1/clock"))["gate"] == "open"
            for method, path in (
                ("POST", "/v1/members/node-1/replace"),
                ("POST", "/v1/resize"),
                ("DELETE", "/v1/resize"),
                ("GET", "/v1/can-stop?place=node-1"),
            ):
                status, response = await request(server.admin, method, path, {} if method == "POST" else None)
                assert (status, response["error"]["code"]) == (409, "standalone")
            status, response = await request(server.admin, "POST", "/v1/leave", {"place": "node-9"})
            assert (status, response["error"]["code"]) == (404, "not_found")

    on_loop(scenario())


@pytest.mark.parametrize("force", [False, True])
def test_stopping_node_responds_before_it_exits(on_loop: Run, tmp_path: Path, force: bool) -> None:
    async def scenario() -> None:
        async with standalone(tmp_path) as server:
            running = asyncio.ensure_future(server.service.run())
            status, response = await request(server.admin, "POST", "/v1/leave", {"force": force})
            assert (status, response) == (200, {"leave": not force, "stopping": True})
            assert (await running).status == 0

    on_loop(scenario())


# --- events


def test_events_are_streamed_in_order(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with standalone(tmp_path) as server:
            await server.get("/v1/status")
            reader = await EventReader.follow(server.admin, "?kinds=lock,audit")
            token = await server.hold("k")
            await request(server.admin, "POST", "/v1/locks/k/revoke", {"token": token, "reason": "x"})
            seen: list[Any] = []
            while len(seen) < 4:
                seen += [line for line in await reader.lines() if line is not None]
            what = [event.get("what") or event.get("event") for event in seen]
            assert set(what) == {"lock revoked", "revoked", "admin command", "counts"}
            assert [event["number"] for event in seen] == sorted(event["number"] for event in seen)
            reader.close()

    on_loop(scenario())


def test_reader_resumes_or_gets_a_gap(on_loop: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stream, "BATCH_MAX", 4_000)

    async def scenario() -> None:
        async with standalone(tmp_path) as server:
            await server.get("/v1/status")
            events = server.service.node.events
            mark = events.newest
            events.add("audit", event="one")
            reader = await EventReader.follow(server.admin, f"?after={mark}&kinds=audit")
            assert (await reader.next())["event"] == "one"
            reader.close()
            for _ in range(3_000):
                events.add("audit", event="many")
            reader = await EventReader.follow(server.admin, f"?after={mark + 1}")
            gap, *kept = await reader.lines()
            assert len(kept) == 2_048
            # The node may add its own events at any time, so count from the oldest one that it kept.
            assert gap == {"kind": "gap", "lost": kept[0]["number"] - (mark + 2)}
            reader.close()
            reader = await EventReader.follow(server.admin, f"?after={1 << 40}")
            assert await reader.next() == {"kind": "gap", "lost": None}
            reader.close()

    on_loop(scenario())


def test_idle_stream_gets_blank_lines_and_closes_with_the_node(
    on_loop: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stream, "SILENCE_S", 0.01)

    async def scenario() -> None:
        async with standalone(tmp_path) as server:
            await server.get("/v1/status")
            reader = await EventReader.follow(server.admin, "?kinds=lock")
            assert await reader.next() is None
            monkeypatch.setattr(stream, "SILENCE_S", 100.0)
            running = asyncio.ensure_future(server.service.run())
            server.service.node.begin_stop(force=True)
            while await reader.lines():
                pass
            assert (await running).status == 0
            reader.close()

    on_loop(scenario())


def test_filtered_events_do_not_suppress_blank_lines(
    on_loop: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The dashboard filters out frequent events, and treats a silent stream as dead."""
    monkeypatch.setattr(stream, "SILENCE_S", 0.1)

    async def scenario() -> None:
        async with standalone(tmp_path) as server:
            await server.get("/v1/status")
            reader = await EventReader.follow(server.admin, "?kinds=audit")
            line = asyncio.ensure_future(reader.next())
            while not line.done():
                server.service.node.events.add("lock", what="counts", counts={"granted": 1})
                await asyncio.sleep(0)
            assert line.result() is None
            reader.close()

    on_loop(scenario())


def test_http_1_0_reader_gets_unchunked_lines(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with standalone(tmp_path) as server:
            await server.get("/v1/status")
            host, _, port = server.admin.rpartition(":")
            reader, writer = await asyncio.open_connection(host, int(port))
            writer.write(
                f"GET /v1/events?kinds=audit HTTP/1.0\r\nAuthorization: Bearer {TOKEN}\r\n\r\n".encode()
            )
            assert b" 200 " in await reader.readuntil(b"\r\n\r\n")
            server.service.node.events.add("audit", event="one")
            assert json.loads(await reader.readline())["event"] == "one"
            writer.close()

    on_loop(scenario())


def test_readers_are_limited(on_loop: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stream, "READERS_MAX", 1)
    monkeypatch.setattr(stream, "SILENCE_S", 0.01)

    async def scenario() -> None:
        async with standalone(tmp_path) as server:
            await server.get("/v1/status")
            reader = await EventReader.follow(server.admin)
            status, response = await request(server.admin, "GET", "/v1/events")
            assert (status, response["error"]["code"]) == (503, "too_many_readers")
            reader.close()
            admin = server.service.admin
            assert admin is not None
            while admin._stream._readers:  # noqa: ASYNC110
                await asyncio.sleep(0)
            (await EventReader.follow(server.admin)).close()

    on_loop(scenario())


def test_head_is_not_allowed_on_the_stream(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with standalone(tmp_path) as server:
            assert (await request_raw(server.admin, "HEAD", "/v1/events"))[0] == 405
            assert (await request_raw(server.admin, "HEAD", "/v1/status"))[0] == 200

    on_loop(scenario())


# --- metrics


def values(content: bytes) -> dict[tuple[str, tuple[tuple[str, str], ...]], float]:
    return {
        (sample.name, tuple(sorted(sample.labels.items()))): sample.value
        for family in text_string_to_metric_families(content.decode())
        for sample in family.samples
    }


def test_metrics_count_lock_activity(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with standalone(tmp_path) as server:
            token = await server.hold("k")
            server.wait_for("k")
            server.client.writer.write(b"R" + struct.pack(">Q", token) + b"k\n")
            await server.client.granted(b"k")
            await server.client.reader.readexactly(1 + 8 + 1 + 1)
            server.wait_for("k")
            await server.get("/v1/locks/k")
            status, head, content = await request_raw(server.admin, "GET", "/metrics")
            assert status == 200
            assert "text/plain" in head
            found = values(content)
            assert found["ticketing_serving", ()] == 1
            assert found["ticketing_lock_events_total", (("event", "granted"),)] == 1
            assert found["ticketing_lock_events_total", (("event", "handed_over"),)] == 1
            assert found["ticketing_wait_seconds_count", ()] == 2
            assert found["ticketing_hold_seconds_count", ()] == 1
            assert found["ticketing_hold_seconds_bucket", (("le", "+Inf"),)] == 1
            assert found["ticketing_wait_seconds_bucket", (("le", "0.000125"),)] <= 2
            assert found["ticketing_locks_held", ()] == 1
            assert found["ticketing_waiting", ()] == found["ticketing_longest_queue", ()] == 1
            assert found["ticketing_clock_gate_open", ()] == 1
            assert found["ticketing_redundancy", ()] == 0
            assert found["ticketing_sessions", (("state", "open"),)] == 1
            assert found["ticketing_resident_bytes", ()] > 1 << 20
            info = next(labels for name, labels in found if name == "ticketing_node_info")
            assert dict(info)["place"] == "node-1"

    on_loop(scenario())


def test_metrics_need_the_token_by_default(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with standalone(tmp_path, metrics_open=True) as server:
            assert (await request_raw(server.admin, "GET", "/metrics", token=None))[0] == 200
            assert (await request(server.admin, "GET", "/v1/members", token=None))[0] == 401
        async with standalone(tmp_path) as server:
            assert (await request_raw(server.admin, "GET", "/metrics", token=None))[0] == 401

    on_loop(scenario())


def test_openmetrics_is_negotiated(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with standalone(tmp_path) as server:
            _, head, content = await request_raw(
                server.admin,
                "GET",
                "/metrics",
                headers="Accept: application/openmetrics-text; version=1.0.0\r\n",
            )
            assert "openmetrics" in head
            assert content.endswith(b"# EOF\n")

    on_loop(scenario())


def test_histogram_bounds_have_exact_labels() -> None:
    assert metrics.BOUND_NAMES[:4] == ("0.000125", "0.00025", "0.0005", "0.001")
    assert metrics.BOUND_NAMES[-1] == "67108.864"


@pytest.mark.parametrize("order", ["key", "age", "lease_left", "queue"])
def test_contains_finds_substrings_in_both_unicode_forms(on_loop, tmp_path, order):
    twins = {"a/\xe9-17", "a/e\u0301-17"}

    async def scenario():
        async with standalone(tmp_path) as server:
            for key in ("concert/2026/seat-0", *twins):
                await server.hold(key)
                server.wait_for(key)
            await server.hold("other")
            for text, expected in (
                ("seat", {"concert/2026/seat-0"}),
                ("\xe9", twins),
                ("e\u0301", twins),
                (".", set()),
            ):
                page = await server.get(f"/v1/locks?order={order}&limit=2&contains={quote(text)}")
                assert {lock["key"] for lock in page["locks"]} == expected
            for text, expected in (
                ("SEAT", {"concert/2026/seat-0"}),
                ("Concert*at-0*", {"concert/2026/seat-0"}),
                ("seat*concert", set()),
                ("\xc9", twins),
                (".", set()),
            ):
                page = await server.get(f"/v1/locks?order={order}&limit=2&search={quote(text)}")
                assert {lock["key"] for lock in page["locks"]} == expected

    on_loop(scenario())


def test_history_and_hot_keys(on_loop: Run, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with standalone(tmp_path) as server:
            token = await server.hold("k")
            await request(server.admin, "POST", "/v1/locks/k/revoke", {"token": token, "reason": "stuck"})
            events = (await server.get("/v1/history?key=k"))["events"]
            assert [(event["what"], event["why"]) for event in events] == [
                ("revoked", "stuck"),
                ("granted", None),
            ]
            assert (await server.get("/v1/history?kinds=expired"))["events"] == []
            assert (await server.get("/v1/history?key=k&ago_s=600"))["events"] == []
            assert [(row["key"], row["grants"]) for row in (await server.get("/v1/hot"))["keys"]] == [
                ("k", 1)
            ]
            assert (await server.get("/v1/hot?contains=x"))["keys"] == []

    on_loop(scenario())
