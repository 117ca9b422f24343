"""Named tokens from the operator's side, on a real node process."""

import asyncio
import re
import shutil
from types import SimpleNamespace

import pytest

from tests.support.cli_in_process import exported_secret, run
from tests.support.cluster import Cluster
from tests.support.raw_http import request_raw
from tests.support.runbook import section
from tests.support.terminal import process_on_terminal
from tests.support.wire import SessionClosedError
from tests.tui.harness import run_dashboard
from ticketing import AuthError, Indeterminate, TicketBroker
from ticketing.common.inputs.client_file import read_admin_file
from ticketing.operate.api_client.client import AdminAccess
from ticketing.protocol import frames

pytestmark = pytest.mark.process


@pytest.fixture
def root(tmp_path):
    return tmp_path / "ticketing-cluster"


@pytest.fixture
async def node(root):
    cluster = Cluster(root, 1, ["--tls"])
    try:
        cluster.start()
        yield await cluster.leader()
    finally:
        cluster.end()


async def token_metrics(node, token):
    status, _, page = await request_raw(node.admin, "GET", "/metrics", token=token, tls=node.tls())
    assert status == 200
    rows = re.findall(r'ticketing_token_(\w+)\{token_name="(.*)"\} (.*)', page.decode())
    return {f"{name} {metric}": float(value) for metric, name, value in rows}


def comparable(output):
    """Mask what differs between runs: tokens, fingerprints, durations, a holder's host and process id, and layout."""
    varying = r"\b(\d{16,}|[0-9a-f]{12}|[\d.]+m?s|(?<=\] ticketing )\S+ \d+)\b"
    return re.sub(varying, "_", " ".join(output.split()))


async def test_guide(node, tmp_path):
    page = (
        section("credentials/team-tokens")
        + section("credentials/rotate-secrets", "Named token")
        + section("credentials/revoke-a-token", "2. Remove the token")
    )
    steps = re.findall(r"(?m)^ops\$ ticketing (.*)\n((?:(?!ops\$|```).*\n)*)", page)
    assert len(steps) == page.count("ops$") > 0
    for command, expected in steps:
        shown = process_on_terminal(*command.split(), folder=tmp_path, columns=200)
        text = comparable(" ".join(shown.lines).replace(str(tmp_path), "..."))
        assert shown.code == 0, text
        for part in expected.split("...\n"):
            assert comparable(part) in text


async def test_read_only_user_sees_token_names_and_changes_nothing(node, root, tmp_path, log_in):
    run(root, "token add --name billing --prefix billing/ --max-held 2 --max-waiting 1")
    run(root, "token add --name support --read-only")
    home = shutil.move(root / "tokens/support", tmp_path / "home")
    admin = read_admin_file(home / "admin.toml")
    session = await log_in(node, exported_secret(root, "billing"))
    held = await session.acquire(b"billing/1", 5, 200)
    waiter = session.acquire(b"billing/1", 200, 200)
    assert (await session.acquire(b"billing/1", 5, 5)).what == "B"
    assert (await session.acquire_group([b"other"], 5, 5)).what == "D"

    run(home, "status --check")
    findings = run(home, "doctor --config . -o json")["findings"]
    verdicts = {each["subject"]: each["verdict"] for each in findings}
    assert (verdicts["client ports"], verdicts["nodes"]) == ("skip", "ok")
    assert run(home, "locks show billing/1").count("[billing]") == 2
    assert run(home, "locks list -o json")["locks"][0]["token_name"] == "billing"
    ones = ("held", "waiting", "max_waiting", "sessions", "quota_refusals_total", "denied_total")
    assert await token_metrics(node, admin.token) == {f"billing {name}": 1 for name in ones} | {
        "billing max_held": 2
    }

    revoke = f"locks revoke billing/1 {held.token} --reason test --yes"
    assert "support is read-only" in run(home, revoke, 8)
    access = AdminAccess(admin.nodes, admin.token, admin.tls)
    async with run_dashboard(SimpleNamespace(access=lambda: access), admin=True) as top:
        await top.until_shown("[billing")  # A narrow column shortens the rest.
        await top.press("X")
        await top.until(lambda: "token is read-only" in str(top.notifications()))
        assert not top.shows("ACCESS DENIED")
    assert not waiter.done()

    run(root, revoke)
    assert (await waiter).what == "G"
    assert (await node.logged(event="reloaded"))[0]["token_names"] == ["billing"]
    assert (await node.logged(event="admin command denied"))[0]["token_name"] == "support"
    assert (await node.logged(event="lock revoked"))[0]["token_name"] == "billing"
    run(root, "token remove billing --yes")
    assert await token_metrics(node, admin.token) == {}


async def test_rotation_update_and_removal_reach_open_sessions(node, root, log_in):
    run(root, "token add --name billing --prefix billing/ --max-held 1")
    old_secret = exported_secret(root, "billing")
    unnamed = await log_in(node, node.client_token)
    run(root, "token rotate --name billing")
    old, new = [await log_in(node, secret) for secret in (old_secret, exported_secret(root, "billing"))]
    assert (await old.acquire(b"billing/1", 5, 200)).what == "G"
    assert (await new.acquire(b"billing/2", 5, 200)).what == "B"
    run(root, "token update --name billing --max-held none")
    assert (await old.acquire(b"billing/2", 5, 200)).what == "G"
    assert run(root, "token rotate --name billing --finish --yes -o json")["state"] == "done"
    assert await asyncio.wait_for(old.over, 20) == "Eshutting_down"
    with pytest.raises(SessionClosedError, match="auth_failed"):
        await log_in(node, old_secret)

    file = node.folder / "node.tokens.toml"
    # The node watches the file, and would load a truncated one as an empty list.
    valid, invalid = (shutil.copy(file, root / name) for name in ("valid", "invalid"))
    invalid.write_text(valid.read_text().replace("prefixes", "# prefixes"))
    invalid.replace(file)
    with pytest.raises(ConnectionError, match="prefixes: is missing"):
        await node.admin_request("POST", "/v1/reload")
    assert (await new.acquire_group([b"other"], 5, 5)).what == "D"
    valid.replace(file)

    run(root, "token add")
    for which, session, reason in (("--old", unnamed, "Eshutting_down"), ("billing", new, "Eauth_failed")):
        run(root, f"token remove {which} --yes")
        assert await asyncio.wait_for(session.over, 20) == reason


async def test_finish_names_the_old_clients_and_asks(node, root, log_in, monkeypatch):
    run(root, "token add --name billing --prefix billing/")
    old = await log_in(node, exported_secret(root, "billing"))
    old.send(frames.encode_hello(b"invoices\x1b[2J"))
    assert (await old.acquire(b"billing/1", 5, 200)).what == "G"
    run(root, "token rotate --name billing")
    await log_in(node, exported_secret(root, "billing"))

    assert "127.0.0.1  'invoices\\x1b[2J'" in run(root, "token rotate --name billing")
    with monkeypatch.context() as patch:
        patch.setattr("sys.stdin", SimpleNamespace(isatty=lambda: True, readline=["\n"].pop))
        assert "not confirmed" in run(root, "token rotate --name billing --finish", 1)
    assert "add --yes" in run(root, "token rotate --name billing --finish", 2)
    assert old.is_open
    result = run(root, "token rotate --name billing --finish --yes -o json")
    assert result["state"] == "done"
    assert result["old_clients"] == [{"host": "127.0.0.1", "name": "invoices\x1b[2J"}]
    assert await asyncio.wait_for(old.over, 20) == "Eshutting_down"


async def test_holder_and_waiter_with_the_new_file_outlive_a_rotation(node, root, tmp_path):
    stale = shutil.copytree(root, tmp_path / "stale", ignore=shutil.ignore_patterns("state"))
    async with TicketBroker.from_config(root) as current, TicketBroker.from_config(stale) as left_behind:
        held, lost = await current.lock("seat", lease=120).acquire(), await left_behind.lock("row").acquire()
        waiter = asyncio.create_task(current.lock("seat", wait=120).acquire())
        refused = asyncio.create_task(left_behind.lock("seat", wait=120).acquire())
        await asyncio.to_thread(run, root, "token rotate --yes")
        with pytest.raises(Indeterminate, match="auth_failed"):
            await refused
        with pytest.raises(AuthError):
            await lost.release()
        assert await held.release()
        assert await (await waiter).release()
