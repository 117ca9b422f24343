"""The chrony check against real daemons on loopback. `chronyd -x` never adjusts the host's clock."""

import os
import shutil
import subprocess
import tempfile
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from tests.server.shell.fake_chronyc import check, script
from tests.support.cluster import free_client_port
from tests.support.needs import missing
from tests.support.waiting import until
from ticketing.server.shell import chrony

pytestmark = pytest.mark.process


@asynccontextmanager
async def chronyd(*lines):
    """Run a daemon with this configuration, and yield a `chronyc` wrapper that talks to it."""
    if os.geteuid() != 0 or shutil.which("chronyd") is None:
        missing("this test needs root and chrony (Debian: apt-get install chrony)")
    # Unlike tmp_path, this is short enough for a Unix socket.
    with tempfile.TemporaryDirectory(prefix="chrony-") as name:
        socket = Path(name, "command")
        own = ("port 0", "cmdport 0", f"bindcmdaddress {socket}", f"pidfile {name}/pid")
        with subprocess.Popen(["chronyd", "-4", "-x", "-d", "-u", "root", *own, *lines]) as daemon:  # noqa: ASYNC220
            try:
                await until(socket.exists, "chronyd listens")
                yield script(Path(name), f'exec chronyc -h {socket} "$@"')
            finally:
                daemon.kill()


@pytest.mark.parametrize("lines", [(), ("local stratum 10",)])
async def test_chrony_without_an_external_source_fails(lines):
    async with chronyd(*lines) as command:
        verdict = check(command, 0.25)
    assert not verdict.synchronised
    assert "not synchronised" in verdict.detail


@pytest.mark.parametrize(
    ("option", "shown"),
    [("", "not authenticated"), ("key 1", "authenticated (key)"), ("nts", "authenticated (NTS)")],
)
async def test_authentication_of_a_real_source(tmp_path, authority, option, shown):
    port = free_client_port(3)
    keys = tmp_path / "keys"
    keys.write_text(f"1 SHA256 HEX:{'5A' * 32}\n")
    files = authority.issue("nts", "127.0.0.1")
    server = (
        *("local stratum 1", "bindaddress 127.0.0.1", "allow 127.0.0.1", f"port {port}", f"keyfile {keys}"),
        *(f"ntsport {port + 1}", f"ntsservercert {files.certificate}", f"ntsserverkey {files.key}"),
        "ntsprocesses 0",
    )
    client = (
        f"server 127.0.0.1 port {port} ntsport {port + 1} minpoll -4 maxpoll -4 {option}",
        *(f"keyfile {keys}", f"ntstrustedcerts {files.ca}", "nosystemcert", f"cmdport {port + 2}"),
    )
    # An unprivileged chronyc falls back to this UDP port, where chronyd refuses `authdata` by default.
    unprivileged = script(tmp_path, f'exec chronyc -h 127.0.0.1 -p {port + 2} "$@"')
    async with chronyd(*server), chronyd(*client) as command:
        await until(lambda: check(command, 5).synchronised, "chronyd synchronises", 30)
        verdict = check(command, 5, require_authenticated=True)
        assert verdict.synchronised is bool(option)
        assert shown in verdict.detail
        assert check(unprivileged, 5).synchronised
        refused = check(unprivileged, 5, require_authenticated=True)
        assert not refused.synchronised
        assert "501" in refused.detail
    assert not check(unprivileged, 5).synchronised


async def test_chrony_itself_can_require_authentication(tmp_path):
    """This needs only the UDP port, which the sandbox of the systemd unit allows."""
    port = free_client_port(2)
    keys = tmp_path / "keys"
    keys.write_text(f"1 SHA256 HEX:{'5A' * 32}\n")
    server = (
        "local stratum 1",
        "bindaddress 127.0.0.1",
        "allow 127.0.0.1",
        f"port {port}",
        f"keyfile {keys}",
    )
    client = ("authselectmode require", f"keyfile {keys}", f"cmdport {port + 1}")
    source = f"server 127.0.0.1 port {port} minpoll -4 maxpoll -4"
    command = script(tmp_path, f'exec chronyc -h 127.0.0.1 -p {port + 1} "$@"')
    async with chronyd(*server):
        async with chronyd(*client, f"{source} key 1"):
            await until(lambda: check(command, 5).synchronised, "chronyd synchronises", 30)
        async with chronyd(*client, source):
            await until(lambda: ",377," in subprocess.getoutput(f"{command} -c sources"), "8 samples", 30)
            assert not check(command, 5).synchronised


@pytest.fixture
def lines(tmp_path):
    """The configuration of a server at 127.0.0.N, and that of its client."""
    port, keys = free_client_port(1), tmp_path / "keys"
    keys.write_text(f"1 SHA256 HEX:{'5A' * 32}\n")

    def of(number, options=""):
        host, keyfile = f"127.0.0.{number}", f"keyfile {keys}"
        server = ("local stratum 1", f"bindaddress {host}", "allow 127.0.0.0/8", f"port {port}", keyfile)
        return server, (f"server {host} port {port} minpoll -4 maxpoll -4 {options}", keyfile)

    return of


async def reaches(checker, words, *, passes, lost):
    def reached():
        verdict = checker.check()
        return (verdict.synchronised, verdict.lost) == (passes, lost) and words in verdict.detail

    await until(reached, f"the check says {words!r}", 60)


async def test_the_whole_life_of_an_authenticated_source(tmp_path, lines):
    server, client = lines(1, "key 1")
    checker = chrony.Checker(str(tmp_path / "chronyc"), 60, require_authenticated=True)
    # The error bound grows by at least 1 ms a second, and by 1 s until chrony knows the clock's rate.
    async with chronyd(*client, "maxclockerror 1000") as command:
        script(tmp_path, f'exec {command} "$@"')
        await reaches(checker, "not synchronised", passes=False, lost=True)
        async with chronyd(*server):
            await reaches(checker, "authenticated (key)", passes=True, lost=False)
        await reaches(checker, "authenticated (key)", passes=True, lost=True)
        restarted_node = check(command, 60, require_authenticated=True)
        assert restarted_node.synchronised
        limit_s = restarted_node.error_ratio * 60 + 0.001
        await reaches(chrony.Checker(command, limit_s), "which is more than", passes=False, lost=True)
        async with chronyd(*server):
            await reaches(checker, "authenticated (key)", passes=True, lost=False)
    async with chronyd(*client) as command:
        script(tmp_path, f'exec {command} "$@"')
        await reaches(checker, "not synchronised", passes=False, lost=True)
        async with chronyd(*server):
            await reaches(checker, "authenticated (key)", passes=True, lost=False)


async def test_the_runbooks_command_adds_a_source_without_a_restart(lines):
    (first, client), (second, (other, _)) = lines(1, "key 1"), lines(2, "key 1")
    async with chronyd(*client) as command:
        checker = chrony.Checker(command, 60, require_authenticated=True)
        async with chronyd(*first):
            await reaches(checker, "authenticated (key)", passes=True, lost=False)
        await reaches(checker, "authenticated (key)", passes=True, lost=True)
        async with chronyd(*second):
            assert subprocess.getoutput(f"{command} add {other}") == "200 OK"  # noqa: ASYNC221
            await reaches(checker, "authenticated (key)", passes=True, lost=False)


@pytest.mark.parametrize(("mode", "takes_over"), [("ignore", True), ("mix", False), ("require", False)])
async def test_an_unauthenticated_source_fails_the_check_once_it_steers(lines, mode, takes_over):
    (trusted, first), (plain, second) = lines(1, "key 1 prefer"), lines(2)
    words = "not authenticated" if takes_over else "authenticated (key)"
    async with chronyd(*first, *second, f"authselectmode {mode}") as command:
        checker = chrony.Checker(command, 60, require_authenticated=True)
        async with chronyd(*plain):
            async with chronyd(*trusted):
                await reaches(checker, "authenticated (key)", passes=True, lost=False)
            await reaches(checker, words, passes=not takes_over, lost=not takes_over)
        await reaches(checker, words, passes=not takes_over, lost=True)
