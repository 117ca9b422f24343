"""The guide's examples, fencing beside a Python holder, and Spring Boot applications.

They share one file, so that one test process builds the Maven project.
"""

import asyncio
import contextlib
import os
import re
import subprocess
import time

import pytest

from tests.conformance.clusters import STARTUP_S
from tests.fencing.samples.check import check, freeze_before
from tests.libraries.jvm.fenced_transaction import FrameworkChecks, JvmContract
from tests.libraries.jvm.guide import blocks
from tests.libraries.jvm.maven import (
    BOOT,
    java_options,
    run_maven,
    run_tests,
    with_dependencies,
)
from tests.project.examples.service import SERVICES, ServiceChecks, assert_quoted
from tests.support import runbook
from tests.support.cluster import Cluster
from tests.support.fenced_writes import marks, python_ticket, write
from tests.support.packages import run_on_a_cluster
from tests.support.waiting import until, until_async
from ticketing import __version__
from ticketing.fencing import StaleTokenError, marks_schema

pytestmark = pytest.mark.slow

SEATS = 500
TICK_S = 4


def configured(node):
    return os.environ | {"TICKETING_CONFIG": str(node.config)}


@contextlib.contextmanager
def running(command, env=None):
    with subprocess.Popen(
        command, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.package
def test_the_first_program_takes_a_lock(project):
    output = run_on_a_cluster("sh", "-ec", blocks("sh")[2], cwd=project)
    assert re.fullmatch(re.sub(r"\d+", r"\\d+", blocks("text")[0]), output)


@pytest.mark.package
def test_the_guides_tests_pass_without_spring(project, tmp_path):
    (tmp_path / "src/test/java").mkdir(parents=True)
    (tmp_path / "src/test/java/LockTest.java").write_text(blocks("java")[-1])
    pom = with_dependencies((project / "pom.xml").read_text(), "org.junit.jupiter:junit-jupiter:6.1.3:test")
    (tmp_path / "pom.xml").write_text(pom.replace("</dependencies>", blocks("xml")[-1] + "</dependencies>"))
    assert run_tests(tmp_path) == 4


@pytest.mark.package
def test_the_opentelemetry_and_shedlock_modules_bring_their_dependencies(project, node, tmp_path):
    uses = """
    broker.addObserver(new ticketing.opentelemetry.OpenTelemetryObserver(io.opentelemetry.api.OpenTelemetry.noop()));
    new ticketing.shedlock.TicketingLockProvider(broker).close();
    """
    (tmp_path / "src/main/java").mkdir(parents=True)
    (tmp_path / "src/main/java/Main.java").write_text(blocks("java")[0].replace("IO.", uses + "IO."))
    modules = [f"ticketing:ticketing-{name}:{__version__}" for name in ("opentelemetry", "shedlock")]
    (tmp_path / "pom.xml").write_text(with_dependencies((project / "pom.xml").read_text(), *modules))
    run_maven(blocks("sh")[1], tmp_path)
    command = ["java", *java_options(tmp_path), "Main"]
    assert "selling" in subprocess.check_output(command, env=configured(node), text=True, timeout=120)


class TestService(ServiceChecks):
    sigterm_status = 143


def test_the_guide_quotes_the_service():
    assert_quoted("clients/jvm/README.md", SERVICES / "java/src/main/java/BoxOffice.java")


def test_the_other_examples_work(java, node):
    output = subprocess.check_output([*java, "shop.Examples"], env=configured(node), text=True, timeout=120)
    assert output == "".join(blocks("text")[1:])


@pytest.mark.parametrize(
    ("sample", "statement"),
    [
        ("Seats", b"UPDATE seats"),
        ("BoxOffice", b"INSERT INTO sales"),
        ("Visitors", b"saving"),
        pytest.param("Visitors", b"UPDATE visitors", marks=pytest.mark.exhaustive),
    ],
)
def test_a_sample_survives_a_freeze_before_its_write(java, node, postgres, db, sample, statement):
    db.execute(
        "CREATE TABLE seats AS SELECT 17 AS id, NULL AS owner; CREATE TABLE sales (seat int, buyer text);"
        " CREATE TABLE visitors AS SELECT 0 AS total"
    )
    key, stored, places = {
        "Seats": ("seat/17", "SELECT array_agg(owner) FROM seats", 1),
        "BoxOffice": ("seat/17", "SELECT array_agg(buyer) FROM sales", 1),
        "Visitors": ("visitors", "SELECT total FROM visitors", 2),
    }[sample]

    def run(name, port):
        url = f"jdbc:postgresql://127.0.0.1:{port}/{db.info.dbname}?user={db.info.user}&sslmode=disable"
        command = [*java, "shop.Writer", sample, name, url]
        return subprocess.check_output(command, env=configured(node), text=True, timeout=300).split()[-1]

    socket = postgres.folder / ".s.PGSQL.5432"
    anna, ben = freeze_before(statement, run, socket=socket, expire=lambda: node.expire(key))
    check(anna, ben, db.execute(stored).fetchone()[0], places=places)


def test_kotlin_takes_a_lock_sees_non_null_types_and_cancels_coroutines(kotlin, node):
    output = subprocess.check_output([*kotlin, "MainKt"], env=configured(node), text=True, timeout=120)
    assert re.fullmatch(re.sub(r"\d+", r"\\d+", blocks("text")[0]), output)
    types = subprocess.check_output([*kotlin, "NullnessKt"], env=configured(node), text=True, timeout=120)
    assert re.findall(r"String\S?", types) == ["String", "String?", "String!"]
    steps = subprocess.check_output([*kotlin, "CoroutinesKt"], env=configured(node), text=True, timeout=120)
    assert steps.splitlines() == ["waiter: null", "held during the clean-up: true", "free"]


def test_waiting_pins_no_virtual_thread(java, node):
    one_carrier = [f"-Djdk.virtualThreadScheduler.{name}=1" for name in ("parallelism", "maxPoolSize")]
    command = ["java", *one_carrier, *java[1:], "shop.VirtualThreads"]
    assert subprocess.check_output(command, env=configured(node), text=True, timeout=120) == "200\n"


async def test_the_applications_ssl_context_decides_whom_to_trust(java, tmp_path):
    with contextlib.ExitStack() as stack:
        cluster = Cluster(tmp_path / "cluster", 1, ("--tls",))
        stack.callback(cluster.end)
        cluster.start()
        await cluster.wait_healthy(STARTUP_S)
        command = [*java, "shop.OwnContext", cluster.folder, cluster.folder / "ca" / "ca.pem"]
        output = await asyncio.to_thread(subprocess.check_output, command, text=True, timeout=180)
    trusted, untrusted = output.splitlines()
    assert trusted == "locked tls"
    assert re.match(r"IO .*certificate", untrusted)


@pytest.fixture
def holder(java, node, jdbc_url):
    """A function that gives the Java holder a command and returns its answer."""
    with running([*java, "shop.Holder", jdbc_url], configured(node)) as process:

        def ask(command):
            print(command, file=process.stdin, flush=True)
            return process.stdout.readline().strip()

        yield ask


def test_a_stale_java_set_changes_no_mark(holder, node, db):
    assert holder("schema shop.marks") == marks_schema("postgresql", "shop.marks")
    holder("lock set/b set/a")
    node.expire("set/b")
    successor = python_ticket(node, "set/b")
    write(db.info.dsn, successor)
    assert holder("begin") == f"stale set/b {successor.token}"
    assert marks(db) == {"set/b": successor.token}


def test_a_stale_python_permit_is_rejected_and_a_java_permit_writes_twice(holder, node, db):
    stale = node.broker().semaphore("slots", 1).acquire_sync()
    stale.release_sync()
    token = holder("permit slots")
    assert [holder(each) for each in ("begin", "commit", "begin", "commit")] == [token] * 4
    with pytest.raises(StaleTokenError):
        write(db.info.dsn, stale)
    assert marks(db) == {"slots 0": int(token)}


class TestContract(JvmContract):
    pass


class TestFrameworks(FrameworkChecks):
    pass


def test_the_spring_guides_test_passes(spring_project):
    # The project has the shop's JDBC starter, which wants a URL. Nothing connects to it.
    assert run_tests(spring_project, "-Dspring.datasource.url=jdbc:postgresql:unused") == 2


@pytest.fixture
def shop_commands(spring_project):
    """A command for each replica of the shop, by its Spring Boot and kind of thread."""
    shop = ["java", *java_options(spring_project), "shop.Shop"]
    return {f"{BOOT} Thread": shop, f"{BOOT} VirtualThread": [*shop, "--spring.threads.virtual.enabled=true"]}


async def test_spring_replicas_sell_each_seat_once_and_share_a_job(shop_commands, db, jdbc_url, tmp_path):
    db.execute(
        "CREATE TABLE sales (seat int, buyer text); CREATE TABLE billing_runs (at timestamptz, token int8)"
    )

    def count(table):
        return db.execute(f"SELECT count(*) FROM {table}").fetchone()[0]

    def tell(*words):
        for shop in shops:
            print(*words, file=shop.stdin, flush=True)

    def ticks_since(began):
        times = db.execute("SELECT extract(epoch FROM at) FROM billing_runs").fetchall()
        return [at // TICK_S for (at,) in times if at > began]

    def three_in_a_row(ticks):
        return any({tick + 1, tick + 2} <= set(ticks) for tick in ticks)

    async def all_are_down():
        tell("health")
        return set(await answers()) == {"DOWN"}

    async def answers():
        return [(await asyncio.to_thread(shop.stdout.readline)).strip() for shop in shops]

    with contextlib.ExitStack() as stack:
        cluster = Cluster(tmp_path / "cluster", 3, ("--tls",))
        stack.callback(cluster.end)
        cluster.start()
        await cluster.wait_healthy(STARTUP_S)
        options = (
            f"--ticketing.config={cluster.folder}",
            f"--spring.datasource.url={jdbc_url}",
            "--spring.datasource.hikari.maximum-pool-size=3",
            f"--billing.cron=*/{TICK_S} * * * * *",
            # The health endpoint exists only if something exposes it.
            "--spring.jmx.enabled=true",
            "--spring.main.banner-mode=off",
            "--logging.threshold.console=OFF",
            f"--logging.file.name={tmp_path}/shop.log",
        )
        shops = [stack.enter_context(running([*command, *options])) for command in shop_commands.values()]
        tell("describe")
        assert await answers() == list(shop_commands), (tmp_path / "shop.log").read_text()
        tell("health")
        assert set(await answers()) == {"UP"}
        leader = await cluster.leader()
        tell("sell-range", 0, SEATS // 2)
        await until(lambda: count("sales") >= 50, "the sale has begun", STARTUP_S)
        leader.kill()
        tell("sell-range", SEATS // 2, SEATS)
        assert set(await answers() + await answers()) == {"200"}
        # Only the ticks after the sale count, because an election can delay one into the next period.
        began = time.time()
        await until(lambda: three_in_a_row(ticks_since(began)), "no tick is skipped", STARTUP_S)
        ticks = ticks_since(began)
        tell("grants")
        assert min(map(int, await answers())) >= SEATS
        cluster.others(leader, await cluster.leader())[0].kill()
        await until_async(all_are_down, "health follows the loss of the quorum", STARTUP_S)
        tell("sell", SEATS)
        assert set(await answers()) == {"503"}
    assert db.execute("SELECT count(*), count(DISTINCT seat) FROM sales").fetchone() == (SEATS, SEATS)
    assert len(ticks) == len(set(ticks))


def test_the_sample_for_redisson_prints_what_the_page_says(project, node, tmp_path):
    (source,), (output,) = (
        runbook.examples("docs/guides/moving/redisson.md", language=kind) for kind in ("java", "text")
    )
    (tmp_path / "Moved.java").write_text(source)
    command = ["java", *java_options(project), tmp_path / "Moved.java"]
    assert subprocess.check_output(command, env=configured(node), text=True, timeout=120) == output


@pytest.mark.parametrize(("page", "stands_again"), [("curator", True), ("hazelcast", False)])
def test_a_moved_leader_works_only_while_it_holds_the_key(project, node, tmp_path, page, stands_again):
    (source,) = runbook.examples(f"docs/guides/moving/{page}.md", language="java")
    # A shorter lease brings the extension that finds the loss forward.
    (tmp_path / "Elected.java").write_text(source.replace("ofSeconds(40)", "ofSeconds(9)"))
    command = ["java", *java_options(project), tmp_path / "Elected.java"]
    with node.broker() as rival, running(command, configured(node)) as leader:
        key = rival.mutex("/scheduler")
        assert leader.stdout.readline() == "leading\n"
        assert key.locked()
        node.expire("/scheduler")
        assert leader.stdout.readline() == "stopped\n"
        if stands_again:
            assert leader.stdout.readline() == "leading\n"
            assert key.locked()
            leader.terminate()
            assert leader.stdout.readline() == "stopped\n"
        assert leader.stdout.read() == ""
        assert not key.locked()
