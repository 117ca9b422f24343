"""The Go examples in the manual work in a new module outside the checkout."""

import os
import re
import shutil

import psycopg
import pytest

from tests.fencing.samples.check import DECLINED, FAILED, WROTE, check, freeze_before
from tests.libraries.go.toolchain import PROJECT, run_with_go
from tests.project.examples.service import SERVICES, ServiceChecks, assert_quoted
from tests.support import runbook
from tests.support.new_user import code_blocks
from tests.support.packages import dist, run, run_on_a_cluster
from tests.support.postgres import (
    USER,
    postgres,  # noqa: F401 (a fixture)
)
from ticketing.fencing import create_marks
from ticketing.testing import TemporaryNode

pytestmark = pytest.mark.slow


def blocks(language):
    """The guide's own code, without its quotes from the example service."""
    found = code_blocks("clients/go/README.md")
    return [text for kind, text in found if kind == language and not text.startswith("// From ")]


HEADER = """package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"
	"time"

	"github.com/go-co-op/gocron/v2"
	_ "github.com/jackc/pgx/v5/stdlib"
	"go.opentelemetry.io/otel"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"

	"ticketing"
	"ticketing/fencing"
	"ticketing/gocronlock"
	"ticketing/otelticketing"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	ctx, broker := context.Background(), must(connectWithTelemetry())
	defer broker.Close()
	must(0, broker.WaitReady(ctx))
	switch os.Args[1] {
	case "book":
		fmt.Println(book(ctx, broker, must(sql.Open("pgx", os.Args[2])), os.Args[3]))
	case "lead":
		db := must(gorm.Open(postgres.Open(os.Args[2])))
		leadOneTerm(ctx, broker, db, os.Args[3], must(time.ParseDuration(os.Args[4])))
	default:
		others(ctx, broker)
	}
}

func leadOneTerm(ctx context.Context, broker *ticketing.Broker, db *gorm.DB, name string, lease time.Duration) {
	broker.Lead(ctx, "books", func(term context.Context, ticket *ticketing.Ticket) error {
		err := keepLedger(term, ticket, db, func(term context.Context, state string) string {
			var mark uint64
			if db.Raw("SELECT token AS working FROM ticketing_marks").Scan(&mark); mark < ticket.Token() {
				panic("the load did not shut out the predecessor")
			}
			go broker.Drain(ctx)
			<-term.Done()
			return state + " " + name
		})
		fmt.Println(err == nil)
		return err
	}, ticketing.Lease(lease))
}

func others(ctx context.Context, broker *ticketing.Broker) {
	must(0, export(ctx, broker, context.Context.Err))
	must(0, train(ctx, broker))
	fmt.Println(report(ctx, broker))
	held := must(broker.Lock(ctx, "report"))
	fmt.Println(report(ctx, broker))
	must(0, held.Release(ctx))
	fmt.Println(report(ctx, must(ticketing.New(ticketing.Config{Addrs: []string{"127.0.0.1:1"}}))))
	must(0, errors.Join(backUp(ctx, broker, "Anna", "Ben"), backUp(ctx, broker, "Anna", "Ben")))
	scheduler, ran := must(newScheduler(must(connectWithTelemetry()))), make(chan string)
	task := gocron.NewTask(func() { ran <- "the job ran" })
	must(scheduler.NewJob(gocron.OneTimeJob(gocron.OneTimeJobStartImmediately()), task))
	scheduler.Start()
	fmt.Println(<-ran)
}
"""


@pytest.fixture(scope="module")
def module(tmp_path_factory):
    folder = tmp_path_factory.mktemp("shop")
    run_with_go(["env", f"DIST={dist('go')}", "sh", "-ec", blocks("sh")[0]], folder)
    return folder


def build(module, source, name):
    (module / "main.go").write_text(source)
    # With -race, the build reuses the packages that `make test-go` has compiled.
    run_with_go(["sh", "-ec", f"go mod tidy; go build -race -o {name}"], module)
    return module / name


def build_and_run(module, source):
    return run_on_a_cluster(build(module, source, "shop"), cwd=module)


@pytest.mark.package
def test_the_first_program_takes_a_lock(module):
    assert re.fullmatch(re.sub(r"\d+", r"\\d+", blocks("text")[0]), build_and_run(module, blocks("go")[0]))


@pytest.mark.package
def test_the_guides_tests_pass(module):
    (module / "main.go").write_text(blocks("go")[0])
    (module / "report_test.go").write_text(blocks("go")[-1])
    run_with_go(["sh", "-ec", "go mod tidy; go test -race -c"], module)
    (module / "report_test.go").unlink()
    output = run(module / "shop.test", "-test.v", env=os.environ | {"TICKETING_TEST_CONFIG": ""})
    assert output.count("--- PASS") == 3, output


@pytest.fixture(scope="module")
def service_command(module):
    shutil.copy(SERVICES / "go/main.go", module)
    run_with_go(["sh", "-ec", "go mod tidy; go build -race -o box-office"], module)
    # The race detector would otherwise sleep for a second at the exit.
    return ["env", "GORACE=atexit_sleep_ms=0", module / "box-office"]


class TestService(ServiceChecks):
    pass


def test_the_guide_quotes_the_service():
    assert_quoted("clients/go/README.md", SERVICES / "go/main.go")


@pytest.fixture(scope="module")
def examples(module):
    pinned = re.findall(
        r"(\S+/pgx/v5|gorm\.io/\S+) (\S+)", (PROJECT / "tests/libraries/go/holder/go.mod").read_text()
    )
    install = "".join(blocks("sh")[1:]) + "go get " + " ".join(map("@".join, pinned))
    run_with_go(["sh", "-ec", install], module)
    return build(module, "\n".join([HEADER, *blocks("go")[1:-1]]), "examples")


def test_the_other_examples_work(examples, module):
    output = run_on_a_cluster(examples, "others", cwd=module)
    _, training, backup = blocks("text")
    assert output == f"{training}writing the report\n200\n423\n503\n{backup}the job ran\n"


@pytest.fixture
def db(postgres):  # noqa: F811
    with psycopg.connect(
        host=str(postgres.folder), dbname=postgres.new_database(), user=USER, autocommit=True
    ) as db:
        create_marks(db)
        db.execute("CREATE TABLE seats AS SELECT 17 AS id, NULL AS owner")
        db.execute("CREATE TABLE ledger AS SELECT '' AS state")
        yield db


@pytest.fixture
def freeze(examples, db, postgres):  # noqa: F811
    """A function that runs a sample for two holders, and freezes the first before a statement."""
    answers = {"201": WROTE, "409": DECLINED, "503": FAILED, "true": WROTE, "false": FAILED}

    def freeze(sample, key, statement, *arguments):
        def holder(name, port):
            url = f"postgresql://{USER}@127.0.0.1:{port}/{db.info.dbname}?sslmode=disable"
            env = {"TICKETING_CONFIG": str(node.config), "GORACE": "atexit_sleep_ms=0"}
            return answers[run(examples, sample, url, name, *arguments, env=env).split()[-1]]

        return freeze_before(
            statement, holder, socket=postgres.folder / ".s.PGSQL.5432", expire=lambda: node.expire(key)
        )

    with TemporaryNode() as node:
        yield freeze


def test_a_frozen_buyer_sells_no_seat_twice(freeze, db):
    anna, ben = freeze("book", "seat/17", b"UPDATE seats")
    check(anna, ben, db.execute("SELECT owner FROM seats").fetchone(), places=1)


@pytest.mark.parametrize(("statement", "lease"), [(b"AS working", "250s"), (b"UPDATE ledger", "5s")])
def test_a_deposed_program_saves_nothing(freeze, db, statement, lease):
    """The long lease hides the loss, so only the mark stops the save. The short one is the save's idle limit."""
    anna, ben = freeze("lead", "books", statement, lease)
    check(anna, ben, db.execute("SELECT state FROM ledger").fetchone()[0].split())


def test_the_sample_for_redsync_prints_what_the_page_says(module):
    (source,), (output,) = (
        runbook.examples("docs/guides/moving/redsync.md", language=kind) for kind in ("go", "text")
    )
    assert build_and_run(module, source) == output
