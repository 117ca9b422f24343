"""One test for the five services in examples/service, whose README describes their behavior.

A language's package tests subclass `ServiceChecks` and provide the fixture `service_command`. The rules: no work
overlaps, no key stays held, the exit is prompt and quiet, and no error or request to stop is lost.
"""

import asyncio
import contextlib
import http.client
import os
import re
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.conformance.server import Server
from tests.support.new_user import PROJECT
from tests.support.waiting import until_sync
from ticketing.testing import TemporaryNode

SERVICES = PROJECT / "examples/service"

PROMPT_S = 15
"""Generous for a busy machine, but below the drain's 20 s and the fixture's lease, which a stuck service waits for."""
SHORT_LEASE_S = 4
_STACK_TRACE = re.compile(r"(?m)^Traceback|^\s+at \S|^goroutine \d|panic|Unhandled|never retrieved")


def assert_quoted(page, source):
    """Check the page's code blocks that begin with the comment `From <source>` against that file."""

    def unindented(text):
        return "\n".join(["", *map(str.strip, text.strip().splitlines()), ""])

    label = f"From {source.relative_to(PROJECT)}"
    blocks = [
        text.partition("\n") for text in re.findall(r"(?ms)^```\S+\n(.*?)^```", (PROJECT / page).read_text())
    ]
    quotes = [rest for first, _, rest in blocks if label in first]
    assert quotes, f"no code block in {page} begins with the comment '{label}'"
    for quote in quotes:
        assert unindented(quote) in unindented(source.read_text()), f"{source} does not contain:\n{quote}"


class Service:
    """A service process. It writes to files, so a reader sees everything that it has printed so far."""

    def __init__(self, command, folder, environment, sigterm_status):
        self._folder = folder
        self._sigterm_status = sigterm_status
        self._connections = []
        with (folder / "stdout").open("w") as stdout, (folder / "stderr").open("w") as stderr:
            self.process = subprocess.Popen(
                command, cwd=folder, env=environment, stdin=subprocess.DEVNULL, stdout=stdout, stderr=stderr
            )

    def close(self):
        self.process.kill()
        self.process.wait()
        for connection in self._connections:
            connection.close()
        print(f"--- stdout\n{self.output}--- stderr\n{self.errors}")  # pytest shows it after a failure

    @property
    def output(self):
        return (self._folder / "stdout").read_text()

    @property
    def errors(self):
        # A JVM announces the options that it finds in the environment.
        return re.sub(r"(?m)^(NOTE: )?Picked up .*\n", "", (self._folder / "stderr").read_text())

    @property
    def terms(self):
        """The fencing token of each term that has begun."""
        return re.findall(r"leading with token (\d+)\n", self.output)

    def wait_for(self, line):
        def printed():
            exited = self.process.poll() is not None
            found = re.search(f"(?m)^{line}\n", self.output)
            assert found or not exited, f"the service exited before it printed '{line}'"
            return found

        return until_sync(printed, f"the service prints '{line}'")

    def wait_until_listening(self):
        return int(self.wait_for(r"listening on 127\.0\.0\.1:(\d+)")[1])

    def wait_until_leading(self):
        self.wait_until_listening()
        self.wait_for(r"leading with token \d+")

    def buy(self, seat):
        """Send a request, and return a function that waits for its status and body. The connection stays open."""
        connection = http.client.HTTPConnection("127.0.0.1", self.wait_until_listening(), timeout=60)
        self._connections.append(connection)
        connection.request("POST", f"/seats/{seat}")

        def answer():
            with connection.getresponse() as response:
                return response.status, response.read().decode().strip()

        return answer

    def assert_exits(self, status):
        assert self.process.wait(PROMPT_S) in (status, self._sigterm_status)

    def assert_stops(self, *, may_warn=False, lost=(), maybe_lost=()):
        """The service exits promptly and quietly, and has finished each term before the next began.

        It has saved a report for each term, except those that it knew to be `lost`.
        """
        self.assert_exits(0)
        assert not (_STACK_TRACE.search(self.errors) if may_warn else self.errors)
        assert self.output.endswith("\nstopped\n")
        steps = re.findall(r"(?m)^(?:stopped )?leading", self.output)
        assert steps == ["leading", "stopped leading"] * len(self.terms)
        report = self._folder / "report.txt"
        saved = report.read_text().splitlines() if report.exists() else []
        lines = {token: f"report by token {token}" for token in self.terms if token not in lost}
        assert saved == [line for token, line in lines.items() if token not in maybe_lost or line in saved]


class Rival:
    """Another client of the services' node."""

    def __init__(self, broker, threads):
        self.broker = broker
        self._threads = threads

    def wait_for_queue(self, key, length):
        until_sync(lambda: self.broker.inspect_sync(key).waiting == length, f"{length} wait for '{key}'")

    def queue_behind(self, service, key):
        """Queue for a key. Return a future for what the service had printed when the key was granted."""

        def take():
            with self.broker.lock(key, wait=PROMPT_S + SHORT_LEASE_S):
                return service.output

        waiting = self.broker.inspect_sync(key).waiting
        granted = self._threads.submit(take)
        self.wait_for_queue(key, waiting + 1)
        return granted

    def assert_free(self, *keys):
        for state in map(self.broker.inspect_sync, keys):
            assert (state.holders, state.waiting) == ((), 0)


@pytest.mark.slow
@pytest.mark.package
class ServiceChecks:
    sigterm_status = None
    """The exit status after SIGTERM, if the runtime and not the program chooses it."""

    @pytest.fixture(scope="class")
    @classmethod
    def shared_node(cls):
        with TemporaryNode() as node:
            yield node

    @pytest.fixture
    def other(self, shared_node):
        with ThreadPoolExecutor(2) as threads, shared_node.broker() as broker:
            # A failed test may have killed its leader.
            for holder in broker.inspect_sync("report").holders:
                broker.release_sync("report", holder.token)
            yield Rival(broker, threads)

    @pytest.fixture
    def start(self, service_command, shared_node, tmp_path):
        """A function that starts the service with these environment variables."""
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("TICKETING_")}

        def start(**variables):
            variables = {"TICKETING_CONFIG": shared_node.config, "PORT": 0, "LEASE_SECONDS": 30} | variables
            environment = inherited | {name: str(value) for name, value in variables.items()}
            folder = Path(tempfile.mkdtemp(dir=tmp_path))
            service = Service(service_command, folder, environment, self.sigterm_status)
            return started.enter_context(contextlib.closing(service))

        with contextlib.ExitStack() as started:
            yield start

    def test_a_standby_sells_seats_and_leaves_the_queue(self, start, other):
        with other.broker.lock("report"):
            service = start()
            status, token = service.buy("0%31")()  # Every service must decode this to the same key.
            assert status == 200
            assert f"selling seat 1 with token {token}\nsold seat 1\n" in service.output
            assert [service.buy(seat)()[0] for seat in ("x", "-1", "1" * 200)] == [400] * 3
            other.wait_for_queue("report", 1)
            service.process.terminate()
            service.assert_stops()
        assert not service.terms
        other.assert_free("report", "seat/1")

    def test_a_leader_finishes_its_work_in_flight_before_it_hands_over(self, start, other):
        # The payment outlasts its lease, so the broker must go on extending after the election has ended.
        service = start(LEASE_SECONDS=SHORT_LEASE_S, PAYMENT_MS=(SHORT_LEASE_S + 2) * 1000)
        service.wait_until_leading()
        next_leader = other.queue_behind(service, "report")
        sale = service.buy(2)
        token = service.wait_for(r"selling seat 2 with token (\d+)")[1]
        waiting_sale = service.buy(2)
        other.wait_for_queue("seat/2", 1)
        next_buyer = other.queue_behind(service, "seat/2")

        service.process.terminate()
        assert waiting_sale()[0] == 503
        service.process.terminate()
        assert "stopped leading\n" in next_leader.result()
        assert "sold seat 2\n" in next_buyer.result()
        assert sale() == (200, token)
        service.assert_stops()
        assert len(service.terms) == 1
        other.assert_free("report", "seat/2")

    def test_a_leader_stops_before_it_has_noticed_a_lost_lease(self, start, other, shared_node):
        service = start()
        service.wait_until_leading()
        shared_node.expire("report")
        service.process.terminate()
        service.assert_stops(may_warn=True, maybe_lost=service.terms)
        assert len(service.terms) == 1
        other.assert_free("report")

    def test_a_leader_stands_again_and_stops_just_after_a_lost_lease(self, start, other, shared_node):
        service = start(LEASE_SECONDS=SHORT_LEASE_S)
        service.wait_until_leading()
        shared_node.expire("report")
        until_sync(lambda: len(service.terms) >= 2, "the service leads again")
        # The first extension reveals the loss. The signal aims at that moment, and may land on either side.
        second = service.terms[-1]
        shared_node.expire("report")
        time.sleep(SHORT_LEASE_S / 3)
        service.process.terminate()
        service.assert_stops(may_warn=True, lost=service.terms[:1], maybe_lost=[second])
        other.assert_free("report")

    def test_a_payment_stops_with_its_lease_and_with_the_drain(self, start, other, shared_node):
        service = start(LEASE_SECONDS=SHORT_LEASE_S, PAYMENT_MS=600_000, DRAIN_SECONDS=2)
        sale = service.buy(4)
        service.wait_for(r"selling seat 4 with token \d+")
        shared_node.expire("seat/4")
        assert sale()[0] == 503

        service.buy(5)
        service.wait_for(r"selling seat 5 with token \d+")
        service.process.terminate()
        service.assert_exits(1)
        assert "drain" in service.errors
        assert "sold" not in service.output

    async def test_a_refused_buyer_learns_whether_a_limit_or_a_rush_was_the_cause(self, start, tmp_path):
        def refuse(request):
            request.answer("F" if request.frame.key == b"seat/7" else "B")

        server = Server(answers=refuse)
        await server.start()
        try:
            (tmp_path / "client.toml").write_text(f'addrs = ["{server.address}"]\n')
            service = start(TICKETING_CONFIG=tmp_path / "client.toml")
            assert await asyncio.to_thread(lambda: service.buy(6)()[0]) == 429
            assert await asyncio.to_thread(lambda: service.buy(7)()[0]) == 423
        finally:
            await server.stop()

    def test_buyers_beyond_the_limit_are_refused_while_the_others_wait(self, start, other):
        service = start(PAYMENT_MS=1)
        with other.broker.lock("seat/8"):
            waiting = [service.buy(8) for _ in range(10)]
            other.wait_for_queue("seat/8", 10)
            assert [service.buy(8)()[0] for _ in range(2)] == [423, 423]
        assert [answer()[0] for answer in waiting] == [200] * 10

    def test_a_failed_save_is_reported_and_frees_the_key(self, start, other):
        service = start(REPORT_FILE="absent/report.txt")
        service.wait_until_leading()
        service.process.terminate()
        service.assert_exits(1)
        assert "absent/report.txt" in service.errors
        other.assert_free("report")

    def test_a_rejected_client_token_stops_the_service(self, start):
        service = start(TICKETING_TOKEN="not-a-token-of-this-cluster")
        assert service.process.wait(60) == 1
        assert "token" in service.errors

    def test_every_role_stops_during_an_outage(self, start):
        with TemporaryNode() as node:
            leader = start(TICKETING_CONFIG=node.config, PAYMENT_MS=1500)
            leader.wait_until_leading()
            standby = start(TICKETING_CONFIG=node.config)
            standby.wait_until_listening()
            with node.broker() as broker:
                until_sync(lambda: broker.inspect_sync("report").waiting, "the standby queues")
            sale = leader.buy(3)
            leader.wait_for(r"selling seat 3 with token \d+")
            node.stop()
            leader.process.terminate()
            standby.process.terminate()
            latecomer = start(TICKETING_CONFIG=node.config)
            latecomer.wait_until_listening()
            latecomer.process.terminate()

            for service in (leader, standby, latecomer):
                service.assert_stops(may_warn=True)
            assert sale()[0] == 200
            assert "sold seat 3\n" in leader.output
            assert not standby.terms
