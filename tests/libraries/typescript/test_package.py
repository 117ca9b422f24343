"""The TypeScript library works on real servers, from its packed file, as its guide says.

These tests are in one file so that one process installs the package once.
"""

import contextlib
import io
import json
import os
import re
import shutil
import signal
import subprocess
import tempfile
import zipfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import psycopg
import pymysql
import pytest

from tests.fencing.contract import Contract, Driver, ProcessSeller
from tests.fencing.samples.check import DECLINED, FAILED, SEAT, WROTE, check, freeze_before
from tests.libraries.typescript.guide import GUIDE, LIBRARY, SHOP
from tests.project.examples.service import SERVICES, ServiceChecks
from tests.project.examples.shop_databases import WithReplica
from tests.project.examples.shop_rush import Shop, check_oversells, check_rush
from tests.support import runbook
from tests.support.fenced_writes import until_one_transaction_waits
from tests.support.needs import missing
from tests.support.new_user import PROJECT, code_blocks
from tests.support.packages import run, run_on_a_cluster
from tests.support.releases import LAST_RELEASE
from tests.support.sampling import sample
from tests.support.waiting import until_sync
from ticketing.fencing import StaleTokenError, advance_marks, create_marks
from ticketing.testing import TemporaryNode

pytestmark = pytest.mark.slow

EXAMPLES = {
    re.match(r"// (\S+)\n", source)[1]: (source, output if following == "text" else None)
    for (language, source), (following, output) in zip(GUIDE, [*GUIDE[1:], ("", "")], strict=True)
    if language in ("js", "ts")
}
"""The source and the printed output of each example, by file name."""
SALES = [name for name in EXAMPLES if name.startswith("sell")]

TSC = (
    LIBRARY / "node_modules/.bin/tsc",
    "--strict",
    "--module",
    "nodenext",
    "--target",
    "esnext",
    "--types",
    "node",
)
INSTALLED = LIBRARY / "test/installed"
MARKS = json.loads((PROJECT / "tests/conformance/vectors/marks.json").read_text())

FENCING_PEER = """
import { createInterface } from "node:readline";
import knex from "knex";
import pg from "pg";
import { advanceMarks, marksSchema, TicketBroker } from "ticketing-client";

const broker = await TicketBroker.fromConfig();
const [db, pool] = [new pg.Client(), new pg.Pool()];
await db.on("error", () => {}).connect();
for await (const line of createInterface({ input: process.stdin })) {
  const result = await eval(`(async () => { ${line} })()`).catch((error) => error.code ?? error.name);
  console.log(JSON.stringify(result ?? null));
}
process.exit();
"""


def test_the_live_tests_pass(built, node):
    files = list(LIBRARY.glob("build/test/live/*.test.js"))
    options = ("--test", "--test-reporter=tap", f"--test-concurrency={len(files)}")
    assert "# fail 0" in run("node", *options, *files, cwd=LIBRARY)


def prisma(project, *arguments, package="prisma", env=os.environ):
    """Run Prisma's command without its downloads and its check for updates."""
    engines = ("PRISMA_SCHEMA_ENGINE_BINARY", "PRISMA_QUERY_ENGINE_LIBRARY")
    env = env | {"CHECKPOINT_DISABLE": "1"} | dict.fromkeys(engines, shutil.which("false"))
    run("node", f"node_modules/{package}/build/index.js", *arguments, cwd=project, env=env)


def migrate(project, *arguments, without="", env=os.environ):
    """Migrate to the shop's schema. Only Prisma 6 can do so without a native engine, and it needs a `url`."""
    schema = (SHOP / "prisma/schema.prisma").read_text().replace(without, "")
    (project / "prisma/6.prisma").write_text(schema.replace("db {", 'db {\nurl = env("DATABASE_URL")'))
    options = ("--config", "wasm-migrations.mjs", "--schema", "prisma/6.prisma")
    prisma(project, *arguments, *options, package="prisma6", env=env)


@pytest.fixture(scope="module")
def examples(project):
    """Save the guide's examples and the shop, and compile them in strict mode against the installed declarations."""
    for name, (source, _) in EXAMPLES.items():
        (project / name).write_text(source)
    shutil.copytree(INSTALLED, project, dirs_exist_ok=True)
    shutil.copytree(SHOP / "prisma", project / "prisma", dirs_exist_ok=True)
    shutil.copy(SHOP / "prisma.config.ts", project)
    prisma(project, "generate")
    typed = {name for name in EXAMPLES if name.endswith(".mts")}
    with_orms = {name for name in typed if re.search("drizzle|knex|kysely|mysql|typeorm", EXAMPLES[name][0])}
    with_orms.add("inferred-types.mts")
    # The ORMs' own declarations do not all compile.
    run(
        *TSC,
        "--skipLibCheck",
        "--rewriteRelativeImportExtensions",
        *with_orms,
        shutil.copy(SHOP / "shop.mts", project),
        cwd=project,
    )
    run(*TSC, *typed - with_orms, cwd=project)
    return project


@pytest.mark.parametrize(
    "name", [name for name, (_, output) in EXAMPLES.items() if output and name not in SALES]
)
def test_an_example_prints_what_the_guide_says(examples, node, name):
    assert run("node", name, cwd=examples) == EXAMPLES[name][1]


@pytest.fixture
def seats(examples, name, request, monkeypatch):
    """Create the tables for the sale `name`. Yield a cursor and the database's socket."""
    if "mysql" not in name:
        connection = request.getfixturevalue("python")
        run("node", "migrate.mjs", cwd=examples)
        yield connection.cursor(), request.getfixturevalue("postgres").folder / ".s.PGSQL.5432"
        return
    server = request.getfixturevalue("mysql_server")
    monkeypatch.setenv("DATABASE_URL", mysql_url(server.port))
    address = {"unix_socket": server.socket, "user": "root", "database": server.new_database()}
    with pymysql.connect(**address, ssl_disabled=True, autocommit=True) as connection:
        create_marks(connection)
        for sql in re.search('"(CREATE TABLE seats.*)"', EXAMPLES["migrate.mjs"][0])[1].split(";"):
            connection.cursor().execute(sql)
        yield connection.cursor(), server.socket


def mysql_url(port):
    return f"mysql://root@127.0.0.1:{port}/shop"


@pytest.mark.parametrize("name", SALES)
def test_a_sale_prints_what_the_guide_says(examples, node, seats, name):
    lines = [run("node", name, buyer, cwd=examples) for buyer in ("anna", "ben")]
    assert "".join(lines) == EXAMPLES["sell.mts"][1]


def test_a_failed_cart_keeps_no_seat(examples, node, python):
    run("node", "migrate.mjs", cwd=examples)
    command = ["node", "cart.mjs", "ben", "17", "18"]
    failed = subprocess.run(command, cwd=examples, capture_output=True, text=True, timeout=120, check=False)
    assert "Error: seat 18 is not for sale" in failed.stderr
    assert run("node", "cart.mjs", "anna", "017", "17", cwd=examples) == "sold to anna\n"
    assert python.execute("SELECT key FROM ticketing_marks").fetchall() == [("seat/17",)]


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=() if name in ("sell.mts", "sell-mysql.mts") else pytest.mark.exhaustive)
        for name in (*SALES, "cart.mjs")
    ],
)
def test_a_sale_survives_a_frozen_holder(examples, node, seats, name):
    def sell(buyer, port):
        env = os.environ | {"PGHOST": "127.0.0.1", "PGPORT": str(port), "DATABASE_URL": mysql_url(port)}
        command = ["node", name, buyer, str(SEAT[buyer])]
        ended = subprocess.run(
            command, cwd=examples, env=env, capture_output=True, text=True, timeout=120, check=False
        )
        print(ended.stderr)
        assert "Unhandled 'error' event" not in ended.stderr
        return {f"sold to {buyer}\n": WROTE, "the seat is taken\n": DECLINED, "": FAILED}[ended.stdout]

    cursor, socket = seats
    # Only the write contains the buyer's name.
    anna, ben = freeze_before(b"anna", sell, socket=socket, expire=lambda: node.expire("seat/17"))
    cursor.execute("SELECT owner FROM seats")
    check(anna, ben, [owner for (owner,) in cursor.fetchall()], places=1)


@pytest.mark.parametrize("wakes", ["before ben saves", "after ben saves"])
def test_a_deposed_program_saves_nothing(examples, node, python, wakes):
    def stop(program):
        program.terminate()
        program.send_signal(signal.SIGCONT)
        return WROTE if "saved" in program.communicate(timeout=60)[0] else FAILED

    run("node", "migrate.mjs", cwd=examples)
    with started("elected.mjs", cwd=examples) as anna:
        assert anna.stdout.readline() == "leading\n"
        anna.send_signal(signal.SIGSTOP)
        node.expire("books")
        with started("elected.mjs", cwd=examples) as ben:
            assert ben.stdout.readline() == "leading\n"
            told = {each: stop(each) for each in ((anna, ben) if "before" in wakes else (ben, anna))}
    check(told[anna], told[ben], python.execute("SELECT terms FROM books").fetchone()[0])
    assert ben.returncode == 0


def job_sample(page, name):
    (source,) = (
        text for _, text in code_blocks(f"docs/guides/jobs/{page}.md") if text.startswith(f"// {name}\n")
    )
    return source


def test_node_cron_runs_the_job_on_one_replica(examples, node):
    """Each replica fires once, after the previous one has exited. A long hold allows for a slow start."""
    source = (
        job_sample("schedulers", "scheduler.mjs")
        .replace("0 3 * * *", "* * * * * *")
        .replace("30_000", "250_000")
    )
    (examples / "scheduler.mjs").write_text(
        source.replace("timezone:", "maxExecutions: 1, noOverlap: true, timezone:")
    )
    printed = "".join(run("node", "scheduler.mjs", cwd=examples) for _ in range(3))
    assert re.findall("(?m)^[a-z ]+$", printed) == ["copying", "backed up", "skipped", "skipped"]


def test_bullmq_loses_no_job_and_no_error(examples, node):
    if not shutil.which("redis-server"):
        missing("Redis is not installed (Debian: apt-get install redis-server)")
    (examples / "worker.mjs").write_text(job_sample("bullmq", "worker.mjs"))
    command = ["redis-server", "--port", "0", "--unixsocket", "socket", "--save", ""]
    with tempfile.TemporaryDirectory() as folder, subprocess.Popen(command, cwd=folder) as redis:
        try:
            until_sync(Path(folder, "socket").exists, "Redis listens")
            env = os.environ | {"REDIS_URL": f"{folder}/socket"}
            assert run("node", "bullmq.mjs", cwd=examples, env=env).endswith("checked\n")
        finally:
            redis.kill()


@pytest.mark.package
def test_the_package_has_the_guide_and_runs_its_first_example(project):
    readme = project / "node_modules/ticketing-client/README.md"
    assert readme.read_text() == (LIBRARY / "README.md").read_text()
    source, output = EXAMPLES["first.mjs"]
    assert run_on_a_cluster("node", "--input-type=module", "-e", source, cwd=project) == output


@pytest.mark.parametrize("module_format", ["cjs", "esm"])
def test_a_bundle_takes_a_lock_and_has_one_copy_of_the_library(project, node, tmp_path, module_format):
    (project / "required.cjs").write_text('exports.Required = require("ticketing-client").TicketBroker;')
    (project / "bundled.mjs").write_text("""
        import { TicketBroker } from "ticketing-client";
        import { Required } from "./required.cjs";
        TicketBroker.fromConfig().then((broker) =>
          broker.withLock("bundle", () => console.log(broker instanceof Required)));
    """)
    bundle = tmp_path / ("bundle.cjs" if module_format == "cjs" else "bundle.mjs")
    options = ("--bundle", "--minify", "--platform=node", f"--format={module_format}", f"--outfile={bundle}")
    run(project / "node_modules/.bin/esbuild", "bundled.mjs", *options, cwd=project)
    assert run("node", bundle, cwd=tmp_path) == "true\n"


def test_the_opentelemetry_hook_records_spans_and_metrics(project, node):
    assert run("node", shutil.copy(INSTALLED / "opentelemetry.mjs", project), cwd=project) == "checked\n"


JEST = {
    "testRegex": "jest.test.cjs$",
    "transform": {},
    "testTimeout": 60_000,
    "fakeTimers": {"enableGlobally": True},
}
RUNNERS = {
    "jest": (
        "const fake = () => jest.useFakeTimers({ now: 0 }), restore = () => jest.useRealTimers();",
        ("node_modules/jest/bin/jest.js", "--runInBand", "--config", json.dumps(JEST)),
    ),
    "vitest": (
        """import { afterAll, beforeAll, test, vi } from "vitest";
        const fake = () => vi.useFakeTimers({ now: 0 }), restore = () => vi.useRealTimers();""",
        ("node_modules/vitest/vitest.mjs", "run", "--testTimeout=60000", "vitest.test.mjs"),
    ),
    "node": (
        """import { after as afterAll, before as beforeAll, mock, test } from "node:test";
        const fake = () => mock.timers.enable(), restore = () => mock.timers.reset();""",
        ("--test", "--test-timeout=120000", "node.test.mjs"),
    ),
}
"""For each test runner, the lines that a test file begins with, and Node's arguments."""


def run_tests(project, runner, source):
    """Run an ES module with tests. The runner fails if a test does."""
    head, arguments = RUNNERS[runner]
    source = re.sub(r'import .* from "vitest";', "", source)
    if runner == "jest":
        source = re.sub(r'import (.*) from (".*");', r"const \1 = require(\2);", source)
    (project / f"{runner}.test.{'cjs' if runner == 'jest' else 'mjs'}").write_text(f"{head}\n{source}")
    run("node", *arguments, cwd=project)


@pytest.mark.parametrize("runner", RUNNERS)
def test_fake_timers_do_not_reach_the_broker(project, node, runner):
    run_tests(project, runner, (INSTALLED / "fake-timers.mjs").read_text())


@pytest.mark.parametrize("runner", sample(RUNNERS, ["vitest"]))
def test_the_guides_tests_pass(project, node, runner):
    source, _ = EXAMPLES["report.test.mjs"]
    run_tests(project, runner, source)


@pytest.fixture(scope="module")
def last_release(project):
    """The library's source at the last release, inside the project."""
    command = [
        "git",
        "-c",
        "safe.directory=*",
        "archive",
        "--format=zip",
        f"{LAST_RELEASE}:clients/typescript",
    ]
    try:
        content = subprocess.check_output(command, cwd=PROJECT, timeout=30)
    except OSError, subprocess.CalledProcessError:
        missing("this test needs git and the project's history")
    with zipfile.ZipFile(io.BytesIO(content)) as archive:
        archive.extractall(project / "released")
    (project / "released/package.json").write_text("{}")  # Its own name would make it import itself.
    return project / "released"


def test_the_declarations_still_fit_those_of_the_last_release(last_release):
    """Every export must serve where the old one did, and every old argument must still be accepted."""
    run(TSC[0], "--emitDeclarationOnly", cwd=last_release)
    for file in (last_release / "dist").rglob("*.d.ts"):
        # Private fields would make the old and new classes incompatible by name alone.
        text = file.read_text().replace("#private;", "")
        if file.name in ("options.d.ts", "block.d.ts"):
            text = re.sub(r"\.+/(ticket|broker)\.js", "ticketing-client", text)
        file.write_text(text)
    options = re.findall(r"export interface (\w+)", (last_release / "dist/options.d.ts").read_text())
    given = [
        *options,
        "BrokerEvent",
        "Database",
        "ExtendOptions",
        "Fenced",
        "FenceOptions",
        "Holder",
        "KeyState",
        "Keys",
    ]
    given += ["Logger", "MarksOptions", "QueryFunction", "ReleaseOptions", "TlsMode", "Work<void>"]
    returned = ["BrokerEvent", "DetailedEvent", "ErrorKind", "Holder", "KeyState"]
    lines = [
        'import * as Now from "ticketing-client";',
        'import type * as Old from "./dist/index.js";',
        "Now satisfies typeof Old;",
        *(
            f'(value: typeof import("ticketing-client/{name}")): typeof import("./dist/{file}.js") => value;'
            for name, file in {"testing": "testing/index", "opentelemetry": "opentelemetry"}.items()
        ),
        *(f"(value: Old.{name}): Now.{name} => value;" for name in given),
        *(f"(value: Now.{name}): Old.{name} => value;" for name in returned),
    ]
    (last_release / "fits.ts").write_text("\n".join(lines))
    run(*TSC, "--noEmit", "released/fits.ts", cwd=last_release.parent)


def test_the_live_tests_of_the_last_release_still_pass(last_release, node, monkeypatch):
    for name, copy in {"broker.test.ts": "live.ts", "program.ts": "program.ts"}.items():
        source = (last_release / "test/live" / name).read_text()
        (last_release / copy).write_text(source.replace("../../src/index.js", "ticketing-client"))
    run(*TSC, "released/live.ts", cwd=last_release.parent)
    with TemporaryNode() as own:
        monkeypatch.setenv("TICKETING_CONFIG", str(own.config))
        assert "# fail 0" in run("node", "--test-reporter=tap", "live.js", cwd=last_release)


@contextlib.contextmanager
def started(*arguments, **options):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(["node", *arguments], **pipes, **options) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.fixture(scope="module")
def service_command(project):
    folder = shutil.copytree(SERVICES / "typescript", project / "service", ignore=lambda *_: ["node_modules"])
    run(TSC[0], cwd=folder)
    return [shutil.which("node"), folder / "box-office.mts"]


class TestService(ServiceChecks):
    pass


@pytest.fixture
def script(project, node, database):
    """Return a function that runs statements in one Node process, and returns their result or the error's name."""
    with started("--input-type=module", "-e", FENCING_PEER, cwd=project) as peer:

        def evaluate(statements):
            print(statements, file=peer.stdin, flush=True)
            return json.loads(peer.stdout.readline())

        assert evaluate("await db.query(marksSchema())") is None
        yield evaluate


@pytest.fixture
def python(database):
    with psycopg.connect() as connection:
        yield connection


def fence(token, keys):
    """Return the JavaScript that begins a transaction and fences it."""
    return (
        f"await db.query('BEGIN'); await advanceMarks(db, {{ keys: {json.dumps(keys)}, token: {token}n }});"
    )


def grant(token, keys):
    return SimpleNamespace(keys=keys, token=token, slot=None, shared=False)


def until_a_transaction_waits():
    with psycopg.connect(autocommit=True) as observer:
        until_one_transaction_waits(observer)


@pytest.mark.parametrize(
    ("in_python", "in_typescript"),
    [
        (lambda broker: broker.lock("좌석"), "lock('좌석')"),
        (lambda broker: broker.lock_all(["a", "b"]), "lock(['b', 'c'])"),
        (lambda broker: broker.semaphore("pool", 1), "semaphore('pool', { limit: 1 })"),
    ],
)
def test_each_language_rejects_the_others_stale_holder(script, python, node, in_python, in_typescript):
    broker = node.broker()
    write = "await db.query('BEGIN'); await advanceMarks(db, globalThis.ticket); await db.query('COMMIT');"
    with in_python(broker) as first:
        pass
    assert (
        script(f"globalThis.ticket = await broker.{in_typescript}; {write} {write} return ticket.release()")
        is True
    )
    with pytest.raises(StaleTokenError), python.transaction():
        advance_marks(python, first)
    with in_python(broker) as last, python.transaction():
        advance_marks(python, last)
    assert script(write) == "StaleTokenError"


@pytest.mark.parametrize("schema", MARKS["schemas"]["postgresql"], ids=["own", "varchar"])
@pytest.mark.parametrize("runner", ["trx", "(sql, values) => trx.raw(sql, values)"], ids=["knex", "function"])
def test_the_shared_vectors_give_the_same_marks(script, python, schema, runner):
    """Knex is the strictest driver here, because it takes every question mark for a placeholder."""
    python.autocommit = True
    assert script("globalThis.orm = knex({ client: 'pg', connection: {} })") is None
    for case in MARKS["cases"]:
        python.execute(f"DROP TABLE ticketing_marks; {schema}")
        for step in case["steps"]:
            ticket = f"{{ ...{json.dumps(step)}, token: {step['token']}n }}"
            result = script(f"await orm.transaction((trx) => advanceMarks({runner}, {ticket}))")
            assert result == ("StaleTokenError" if step["stale"] else None), case["name"]
        marks = python.execute("SELECT key, token::text FROM ticketing_marks WHERE token > 0")
        assert dict(marks.fetchall()) == case["marks"], case["name"]


def test_key_sets_lock_their_marks_in_byte_order(script, python):
    """JavaScript's own order puts the emoji first, and would deadlock with a Python writer."""
    first, second = "\uff01", "\U0001f600"
    advance_marks(python, grant(1, [first]))
    with ThreadPoolExecutor(1) as thread:
        writer = thread.submit(script, fence(2, [second, first]))
        until_a_transaction_waits()
        advance_marks(python, grant(1, [second]))
        python.commit()
        assert writer.result(60) is None


def test_a_serializable_batch_takes_no_advisory_lock_for_a_written_key(script, python):
    assert script("await db.query('SET default_transaction_isolation = serializable')") is None
    assert script(fence(1, ["seat"]) + "await db.query('COMMIT');" + fence(2, ["seat"])) is None
    assert not python.execute("SELECT FROM pg_locks WHERE locktype = 'advisory'").fetchall()


def test_any_query_function_works_but_only_in_a_transaction(script, python):
    create_marks(python, table="other")
    python.commit()
    top = 2**62 - 1
    call = f"await advanceMarks({{}}, {{{{ keys: ['seat'], token: {top}n }}}}, {{{{ table: 'other' }}}});"
    rows = "async (sql, values) => (await db.query(sql, values)).rows"
    for database in ("pool", "db", rows):
        assert script(call.format(database)) == "NoTransactionError"
    assert script(call.format("async () => undefined")) == "InvalidInputError"
    assert script("marksSchema({ table: 'marks; DROP TABLE other' })") == "InvalidInputError"
    assert script(f"await db.query('BEGIN'); {call.format(rows)} await db.query('COMMIT')") is None
    assert python.execute("SELECT * FROM other").fetchall() == [("seat", top)]


ONE_INTERRUPT = dict.fromkeys(("timeout", "signal"), "Node has only the AbortSignal, which `cancel` tests")
NO_HOOKS = ONE_INTERRUPT | {"hooks": "the driver has no commit hooks"}
BEHIND_A_HOOK = ONE_INTERRUPT | dict.fromkeys(
    ("hooks", "commit", "rollback", "outer", "query_timeout"),
    "a TransactionHook hides the connection, as the guide says",
)
ON_MYSQL = {"query_timeout": "mysql2 has a limit only for single statements, which mysql.mjs tests"}


class TestContract(Contract):
    drivers = (
        Driver("pool", pooled=True, lacks=NO_HOOKS),
        Driver("client", lacks=NO_HOOKS),
        Driver("knex", pooled=True, lacks=NO_HOOKS, in_ci="short"),
        Driver("drizzle", pooled=True, lacks=NO_HOOKS, in_ci="short"),
        Driver("typeorm", pooled=True, lacks=ONE_INTERRUPT),
        Driver("prisma", pooled=True, added_trips=3, lacks=BEHIND_A_HOOK),
        Driver("sequelize", pooled=True, added_trips=3, lacks=BEHIND_A_HOOK, in_ci="short"),
        Driver("kysely", pooled=True, added_trips=3, lacks=BEHIND_A_HOOK, in_ci="short"),
        *(
            Driver(
                name,
                database,
                pooled=name != "client",
                added_trips=6 if name == "client" else 4,
                lacks=ON_MYSQL | (ONE_INTERRUPT if name == "typeorm" else NO_HOOKS),
                in_ci="short" if database == "mysql" or name == "pool" else "none",
            )
            for database in ("mysql", "mariadb")
            for name in ("pool", "client", "knex", "drizzle", "typeorm")
        ),
    )

    @pytest.fixture(scope="class")
    @classmethod
    def seller(cls, examples):
        with ProcessSeller(["node", "seller.mjs"], cwd=examples) as seller:
            yield seller


def test_the_block_copes_with_the_habits_of_each_driver(examples, database):
    assert "# fail 0" in run("node", "--test-reporter=tap", "block.mjs", cwd=examples)


@pytest.mark.parametrize("kind", ["mysql", pytest.param("mariadb", marks=pytest.mark.exhaustive)])
def test_fencing_copes_with_the_habits_of_mysql(examples, kind, request, monkeypatch):
    server = request.getfixturevalue(f"{kind}_server")
    server.new_database()
    monkeypatch.setenv("DATABASE_URL", mysql_url(server.port))
    assert "# fail 0" in run("node", "--test-reporter=tap", "mysql.mjs", json.dumps(MARKS), cwd=examples)


@pytest.mark.parametrize("tool", ["prisma", "drizzle"])
def test_a_migration_keeps_the_marks_only_as_the_guide_declares_them(examples, python, tool):
    def push(*, declared):
        if tool == "prisma":
            (model,) = (source for language, source in GUIDE if language == "prisma")
            options = ("--skip-generate", "--accept-data-loss")
            migrate(examples, "db", "push", *options, without="" if declared else model)
        else:
            (examples / "pushed.ts").write_text(EXAMPLES["schema.mts"][0] if declared else "")
            options = ("--dialect=postgresql", "--schema=pushed.ts", "--url", os.environ["DATABASE_URL"])
            run("node_modules/.bin/drizzle-kit", "push", "--force", *options, cwd=examples)

    def write(token):
        with python.transaction():
            advance_marks(python, grant(token, ["seat"]))

    with python.transaction():
        create_marks(python)
    write(2)
    push(declared=True)
    with pytest.raises(StaleTokenError):
        write(1)
    push(declared=False)
    with python.transaction():
        assert python.execute("SELECT to_regclass('ticketing_marks')").fetchone() == (None,)
    push(declared=True)
    write(2**62 - 1)


def prisma_shop(project, program):
    return Shop(
        start=lambda env: [shutil.which("node"), program],
        migrate=lambda env: migrate(project, "migrate", "deploy", env=env),
        cwd=project,
    )


def test_the_prisma_shop_sells_each_seat_once(examples, tmp_path):
    check_rush(prisma_shop(examples, "shop.mjs"), tmp_path)


@pytest.mark.exhaustive
def test_the_prisma_shop_passes_the_rush_with_a_lagging_replica(examples, tmp_path):
    source = (examples / "shop.mjs").read_text()
    primary = re.search(r"new PrismaClient\(.*\)", source)[0]
    routed = f"{primary}.$extends(readReplicas({{ replicas: [{primary.replace('DATABASE', 'REPLICA')}] }}))"
    extension = 'import { readReplicas } from "@prisma/extension-read-replicas";\n'
    (examples / "routed.mjs").write_text(extension + source.replace(primary, routed))
    check_rush(prisma_shop(examples, "routed.mjs"), tmp_path, WithReplica)


@pytest.mark.exhaustive
def test_the_prisma_shop_oversells_without_its_lock(examples, tmp_path):
    source = (examples / "shop.mjs").read_text()
    # Prisma's time limit would undo the double sales that wait behind the frozen worker.
    source = source.replace("{ adapter:", "{ transactionOptions: { timeout: 120_000 }, adapter:")
    (examples / "unlocked.mjs").write_text(source.replace("`seat:${id}`", "crypto.randomUUID()"))
    check_oversells(prisma_shop(examples, "unlocked.mjs"), tmp_path)


def test_the_sample_for_node_redlock_prints_what_the_page_says(project, node):
    (source,), (output,) = (
        runbook.examples("docs/guides/moving/node-redlock.md", language=kind) for kind in ("js", "text")
    )
    (project / "moved.mjs").write_text(source)
    assert run("node", "moved.mjs", cwd=project) == output
