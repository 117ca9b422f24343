"""The Go examples in the manual work in a new module outside the checkout."""

import os
import re
import shutil

import psycopg
import pytest

from tests.libraries.go.toolchain import PROJECT, run_with_go
from tests.project.examples.service import SERVICES, ServiceChecks, assert_quoted
from tests.support import runbook
from tests.support.fenced_writes import marks
from tests.support.new_user import code_blocks
from tests.support.packages import dist, run, run_on_a_cluster
from tests.support.postgres import (
    USER,
    postgres,  # noqa: F401 (a fixture)
)
from ticketing.fencing import create_marks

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
	must(0, broker.WaitReady(ctx))
	must(0, export(ctx, broker, context.Context.Err))
	fmt.Println(report(ctx, broker))
	held := must(broker.Lock(ctx, "report"))
	fmt.Println(report(ctx, broker))
	must(0, bookWithGORM(ctx, held, must(gorm.Open(postgres.Open(os.Args[1])))))
	must(0, held.Release(ctx))
	fmt.Println(report(ctx, must(ticketing.New(ticketing.Config{Addrs: []string{"127.0.0.1:1"}}))))
	leader := must(broker.Lock(ctx, "scheduler", ticketing.Note("10.0.3.7:8080")))
	fmt.Println(must(findLeader(ctx, broker)))
	must(0, book(ctx, broker, must(sql.Open("pgx", os.Args[1]))))
	scheduler, ran := must(newScheduler(must(connectWithTelemetry()))), make(chan string)
	task := gocron.NewTask(func() { ran <- "the job ran" })
	must(scheduler.NewJob(gocron.OneTimeJob(gocron.OneTimeJobStartImmediately()), task))
	scheduler.Start()
	fmt.Println(<-ran)
	must(0, leader.Release(ctx))
	leaving := must(ticketing.FromConfig(""))
	work := func(term context.Context, _ *ticketing.Ticket) error { return errors.Join(leaving.Drain(ctx), term.Err()) }
	save := func(context.Context, *ticketing.Ticket) error { _, err := fmt.Println("saved"); return err }
	must(0, errors.Unwrap(leadAndSave(leaving, broker, work, save)))
}

var _ = connect // Its addresses are only examples, so it is compiled but not run.
"""


@pytest.fixture(scope="module")
def module(tmp_path_factory):
    folder = tmp_path_factory.mktemp("shop")
    run_with_go(["env", f"DIST={dist('go')}", "sh", "-ec", blocks("sh")[0]], folder)
    return folder


def build_and_run(module, source, *arguments):
    (module / "main.go").write_text(source)
    # With -race, the build reuses the packages that `make test-go` has compiled.
    run_with_go(["sh", "-ec", "go mod tidy; go build -race"], module)
    return run_on_a_cluster(module / "shop", *arguments, cwd=module)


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
    assert output.count("--- PASS") == 2, output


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


def test_the_other_examples_work(module, postgres):  # noqa: F811
    pinned = re.findall(
        r"(\S+/pgx/v5|gorm\.io/\S+) (\S+)", (PROJECT / "tests/libraries/go/holder/go.mod").read_text()
    )
    install = "".join(blocks("sh")[1:]) + "go get " + " ".join(map("@".join, pinned))
    run_with_go(["sh", "-ec", install], module)
    url = f"host={postgres.folder} dbname={postgres.new_database()} user={USER}"
    with psycopg.connect(url, autocommit=True) as db:
        create_marks(db)
        db.execute("CREATE TABLE seats AS SELECT generate_series(17, 18) AS id, '' AS owner")
        output = build_and_run(module, "\n".join([HEADER, *blocks("go")[1:-1]]), url)
        assert output.splitlines() == [
            "writing the report",
            "200",
            "423",
            "503",
            "10.0.3.7:8080",
            "the job ran",
            "saved",
        ]
        assert db.execute("SELECT owner FROM seats ORDER BY id").fetchall() == [("alice",), ("bob",)]
        assert marks(db).keys() == {"seat/17", "report"}


def test_the_sample_for_redsync_prints_what_the_page_says(module):
    (source,), (output,) = (runbook.examples("moving.md", "From redsync", kind) for kind in ("go", "text"))
    assert build_and_run(module, source) == output
