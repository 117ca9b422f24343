"""The TypeScript library works on real servers, from its packed file, as its guide says.

These tests are in one file so that one process installs the package once.
"""

import contextlib
import io
import json
import os
import re
import shutil
import subprocess
import zipfile
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import psycopg
import pytest

from tests.fencing.contract import Contract, Driver, ProcessSeller
from tests.libraries.typescript.guide import GUIDE, LIBRARY, SHOP
from tests.project.examples.service import SERVICES, ServiceChecks, assert_quoted
from tests.project.examples.shop_rush import Shop, check_oversells, check_rush
from tests.support import runbook
from tests.support.fenced_writes import until_one_transaction_waits
from tests.support.needs import missing
from tests.support.new_user import PROJECT
from tests.support.packages import run, run_on_a_cluster
from ticketing.fencing import StaleTokenError, advance_marks, create_marks
from ticketing.testing import TemporaryNode

pytestmark = pytest.mark.slow

EXAMPLES = {
    re.match(r"// (\S+)\n", source)[1]: (source, output if following == "text" else None)
    for (language, source), (following, output) in zip(GUIDE, [*GUIDE[1:], ("", "")], strict=True)
    if language in ("js", "ts") and not source.startswith("// From ")
}
"""The source and the printed output of each example, by file name."""

TSC = (
    LIBRARY / "node_modules/.bin/tsc",
    "--strict",
    "--module",
    "nodenext",
    "--target",
    "es2022",
    "--types",
    "node",
)
INSTALLED = LIBRARY / "test/installed"
MARKS = json.loads((PROJECT / "tests/conformance/vectors/marks.json").read_text())
LAST_RELEASE = "0817268"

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
    with_orms = {name for name in typed if re.search("drizzle|kysely|typeorm", EXAMPLES[name][0])}
    # The ORMs' own declarations do not all compile.
    run(*TSC, "--skipLibCheck", *with_orms, shutil.copy(SHOP / "shop.mts", project), cwd=project)
    run(*TSC, *typed - with_orms, cwd=project)
    return project


@pytest.mark.parametrize("name", [name for name, (_, output) in EXAMPLES.items() if output])
def test_an_example_prints_what_the_guide_says(examples, node, name, request):
    source, output = EXAMPLES[name]
    if "marksSchema" in source:
        request.getfixturevalue("database")
    assert run("node", name.replace(".mts", ".mjs"), cwd=examples) == output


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


@pytest.mark.parametrize("runner", RUNNERS)
def test_the_guides_tests_pass(project, node, runner):
    source, _ = EXAMPLES["report.test.mjs"]
    run_tests(project, runner, source)


@pytest.fixture(scope="module")
def last_release(project):
    """The library's source at release 1.1.0, inside the project."""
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
    except (OSError, subprocess.CalledProcessError):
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
        file.write_text(
            text.replace("./ticket.js", "ticketing-client") if file.name == "options.d.ts" else text
        )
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
    run(*TSC, "--lib", "es2023", "released/live.ts", cwd=last_release.parent)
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
    return [shutil.which("node"), folder / "box-office.mjs"]


class TestService(ServiceChecks):
    pass


def test_the_guide_quotes_the_service():
    assert_quoted("clients/typescript/README.md", SERVICES / "typescript/box-office.mts")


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


class TestContract(Contract):
    drivers = (
        Driver("pool", pooled=True, added_trips=0, lacks=NO_HOOKS),
        Driver("client", added_trips=0, lacks=NO_HOOKS),
        Driver("knex", pooled=True, lacks=NO_HOOKS),
        Driver("drizzle", pooled=True, lacks=NO_HOOKS),
        Driver("typeorm", pooled=True, lacks=ONE_INTERRUPT),
        Driver("prisma", pooled=True, added_trips=2, lacks=BEHIND_A_HOOK),
        Driver("sequelize", pooled=True, added_trips=2, lacks=BEHIND_A_HOOK),
        Driver("kysely", pooled=True, added_trips=2, lacks=BEHIND_A_HOOK),
    )

    @pytest.fixture(scope="class")
    @classmethod
    def seller(cls, examples):
        with ProcessSeller(["node", "seller.mjs"], cwd=examples) as seller:
            yield seller


def test_the_block_copes_with_the_habits_of_each_driver(examples, database):
    assert "# fail 0" in run("node", "--test-reporter=tap", "block.mjs", cwd=examples)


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
def test_the_prisma_shop_oversells_without_its_lock(examples, tmp_path):
    source = (examples / "shop.mjs").read_text()
    # Prisma's time limit would undo the double sales that wait behind the frozen worker.
    source = source.replace("{ adapter:", "{ transactionOptions: { timeout: 120_000 }, adapter:")
    (examples / "unlocked.mjs").write_text(source.replace("`seat:${id}`", "crypto.randomUUID()"))
    check_oversells(prisma_shop(examples, "unlocked.mjs"), tmp_path)


def test_the_sample_for_node_redlock_prints_what_the_page_says(project, node):
    (source,), (output,) = (
        runbook.examples("moving.md", "From node-redlock", kind) for kind in ("js", "text")
    )
    (project / "moved.mjs").write_text(source)
    assert run("node", "moved.mjs", cwd=project) == output
