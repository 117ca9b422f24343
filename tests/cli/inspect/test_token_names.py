"""`locks list`, `locks history` and `locks revoke` find calls by the name of their client token."""

import pytest

from tests.cli.inspect.jobs import job
from tests.cli.inspect.virtual_admin import VirtualAdmin
from ticketing.common.units import SECOND
from ticketing.protocol import frames
from ticketing.protocol.releases import WEIGHTS
from ticketing.protocol.rights import Rights
from ticketing.server.node.management import status

BILLING = ["one", "pool", "set/a", "set/b"]


@pytest.fixture
async def cluster(isolated, tmp_path):
    """No node's settings have these tokens, as after their removal."""
    async with VirtualAdmin(tmp_path) as cluster:
        job(cluster, "billing-eu", 0, b"pool", limit=2)
        job(cluster, "billing", 1, b"pool", limit=2)
        job(cluster, "billing", 2, b"one")
        job(cluster, "billing", 3, b"set/a", b"set/b")
        job(cluster, "eu-billing", 4, b"other")
        job(cluster, "search", 5, b"pool", limit=2)
        cluster.ask(cluster.client("billing"), "unnamed")
        yield cluster


async def keys(cluster, options=""):
    return sorted(lock["key"] for lock in (await cluster.cli(f"locks list {options} -o json"))["locks"])


async def test_list_matches_the_whole_token_name_in_every_order(cluster):
    for order in ("key", "age", "lease"):
        assert await keys(cluster, f"--token-name billing --sort {order}") == BILLING
    (permit,) = (await cluster.cli("locks list --token-name billing --sort queue -o json"))["locks"]
    assert (permit["key"], permit["token_name"]) == ("pool", "billing")
    assert await keys(cluster, "--token-name billing --holder runner-2") == ["one"]
    assert await keys(cluster, "--token-name bill") == []
    for name, waiting in (("search", ["pool"]), ("billing", [])):
        found = await cluster.cli(f"locks list --token-name {name} -o json")
        assert [entry["lock"]["key"] for entry in found["queued"]] == waiting


async def test_revoke_ends_only_that_tokens_grants_and_the_history_has_them(cluster):
    async def history(options):
        events = (await cluster.cli(f"locks history --token-name billing {options} -o json"))["events"]
        return sorted(event["key"] for event in events)

    assert await history("") == BILLING
    await cluster.cli("locks revoke --token-name eu-billing --reason leak --yes")
    done = await cluster.cli("locks revoke --token-name billing --reason leak --yes -o json")
    assert [grant["revoked"] for grant in done["grants"]] == [True] * 3
    assert await keys(cluster) == ["pool", "pool", "unnamed"]
    assert await history("--kind revoked") == await history("--kind granted") == BILLING
    assert await history("other") == []
    exported = await cluster.cli("locks history --token-name billing --export csv --allow-gaps")
    assert (exported.count("runner-"), "exported 4 rows" in exported) == (4, True)
    again = await cluster.cli("locks revoke --token-name billing --reason leak --yes", 10)
    assert "no client holds a lock with the token billing" in again


async def test_history_finds_the_calls_that_gave_up_by_token_name(cluster):
    for name in ("billing", "billing-eu"):
        client = cluster.client("impatient")
        client.session.rights = Rights(name)
        client.send(frames.encode_w(1, 60, len(name), [b"other"], 0, 0, 0))
    cluster.world.run(3 * SECOND)
    found = await cluster.cli("locks history --token-name billing --kind timed_out -o json")
    assert [event["token_name"] for event in found["events"]] == ["billing"]


async def test_revoke_warns_of_waiting_calls_with_the_same_token(cluster):
    job(cluster, "billing", 6, b"one")
    assert "still waiting" in await cluster.cli("locks revoke --token-name billing --reason leak", 2)


async def test_holder_lists_by_note_and_token_name_but_never_revokes_by_them(cluster):
    before = await keys(cluster)
    for words, listed, revoke_hint, history_hint in (
        ("48212", "one", "only a note", "--note"),
        ("eu-billing", "other", "--token-name", "--token-name"),
    ):
        assert await keys(cluster, f"--holder {words}") == [listed]
        assert revoke_hint in await cluster.cli(f"locks revoke --holder {words} --reason r --yes", 10)
        assert history_hint in await cluster.cli(f"locks history --holder {words}")
    assert await keys(cluster) == before


async def test_an_empty_or_invalid_name_selects_nothing(cluster):
    for command in ("list", "history", "revoke --reason r --yes"):
        for name in ("", "A-Pasted-Secret"):
            printed = await cluster.cli(f"locks {command} --token-name={name}", 2)
            assert ("--token-name" in printed, "Pasted" in printed) == (True, False)


async def test_an_older_node_never_ignores_a_filter_in_silence(cluster, monkeypatch):
    before = await keys(cluster)
    monkeypatch.setattr(status, "FINISHED", WEIGHTS)
    for command in ("list", "history", "history --export csv", "revoke --reason r --yes"):
        assert "a token's name needs 3.0" in await cluster.cli(f"locks {command} --token-name billing", 1)
    assert "by the client's name alone" in await cluster.cli("locks list --holder 48212")
    assert await keys(cluster) == before
