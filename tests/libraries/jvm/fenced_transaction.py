"""The fenced transaction through JDBC, Spring and JPA, and the example shop that uses it."""

import shutil
from contextlib import closing
from pathlib import Path
from urllib.parse import urlsplit

import psycopg
import pymysql
import pytest

from tests.conformance.library import JAVA_OPTIONS, PROJECT
from tests.fencing.contract import Contract, Driver, ProcessSeller
from tests.fencing.contract.scenarios import SCENARIOS
from tests.libraries.jvm.maven import java_options, jdbc_url_of
from tests.project.examples.service import assert_quoted
from tests.project.examples.shop_databases import MySQL, WithReplica
from tests.project.examples.shop_rush import Shop, check_oversells, check_rush
from tests.support.cluster import environment
from tests.support.packages import run
from tests.support.relay import Relay
from ticketing.fencing import marks_schema

SHOP = PROJECT / "examples/shops/spring"
CONTROLLER = Path("src/main/java/shop/BoxOffice.java")
INTERRUPT = dict.fromkeys(
    ["timeout", "signal"], "Java stops a thread only by an interrupt, which is `cancel`"
)
SPRING = INTERRUPT | dict.fromkeys(["commit", "rollback"], "the work gets no connection")
JDBC = INTERRUPT | {"hooks": "JDBC has none"}
POOL = JDBC | {"outer": "a pool hands out no open transaction"}


def java_for_tests(folder):
    *options, path = java_options(folder)
    return ["java", *options, f"{folder}/target/test-classes:{path}"]


def reconnecting(name, database, in_ci):
    """A JDBC driver whose URL lets it reconnect by itself, with the autocommit mode that it last had."""
    losses = ("a write after a lost connection", "lost request", "lost answer")
    others = [scenario.name for scenario in SCENARIOS if not scenario.name.startswith(losses)]
    lacks = dict.fromkeys(others, "the option matters only when the connection is lost")
    own = name.startswith("connection")
    return Driver(name, database, pooled=not own, lacks=lacks, in_ci=in_ci, reconnects=own)


class JvmContract(Contract):
    drivers = (
        Driver("connection", lacks=JDBC),
        Driver("pool", pooled=True, lacks=POOL),
        Driver("spring", pooled=True, lacks=SPRING, in_ci="short"),
        Driver("jpa", pooled=True, lacks=SPRING),
        *(
            Driver("jpa", pooled=True, lacks=SPRING, options={"reread": on}, in_ci="none")
            for on in (True, False)
        ),
        Driver("pool", "mysql", pooled=True, added_trips=9, lacks=POOL, in_ci="short"),
        Driver("jpa", "mysql", pooled=True, added_trips=12, lacks=SPRING, in_ci="short"),
        Driver("connection", "mysql", added_trips=11, lacks=JDBC, in_ci="none"),
        Driver("spring", "mysql", pooled=True, added_trips=10, lacks=SPRING, in_ci="none"),
        # The suffix selects MariaDB's own JDBC driver.
        Driver("pool_mariadb", "mariadb", pooled=True, added_trips=8, lacks=POOL, in_ci="none"),
        Driver("jpa_mariadb", "mariadb", pooled=True, added_trips=11, lacks=SPRING, in_ci="none"),
        reconnecting("connection_reconnecting", "mysql", "none"),
        reconnecting("connection_reconnecting_mariadb", "mariadb", "all"),
        *(reconnecting(f"{name}_reconnecting", "mysql", "none") for name in ("pool", "spring", "jpa")),
        *(
            reconnecting(f"{name}_reconnecting_mariadb", "mariadb", "none")
            for name in ("pool", "spring", "jpa")
        ),
    )

    @pytest.fixture(scope="class")
    @classmethod
    def seller(cls, jpa_project):
        with ProcessSeller([*java_for_tests(jpa_project), "fencing.Seller"]) as seller:
            yield seller


def shop_in(folder):
    def migrate(variables):
        url = urlsplit(variables["DATABASE_URL"])
        if url.scheme == "mysql":
            address = {"host": url.hostname, "port": url.port, "user": url.username, "database": url.path[1:]}
            with pymysql.connect(**address, ssl_disabled=True) as db, db.cursor() as cursor:
                for statement in (SHOP / "schema-mysql.sql").read_text().split(";")[:-1]:
                    cursor.execute(statement)
            variables["SPRING_DATASOURCE_URL"] = f"jdbc:{url.geturl()}"
            return
        with psycopg.connect(variables["DATABASE_URL"]) as db:
            db.execute((SHOP / "schema.sql").read_text())
            variables["SPRING_DATASOURCE_URL"] = jdbc_url_of(db)

    return Shop(start=lambda _: ["java", *java_options(folder), "shop.Shop"], migrate=migrate, cwd=folder)


def compile_in(folder, *sources):
    options = [*(f"-J{each}" for each in JAVA_OPTIONS), "-parameters", "-cp", java_options(folder)[-1]]
    run("javac", *options, "-d", folder / "target/classes", *sources)


def run_junit(folder, node, url, selection):
    junit = ("org.junit.platform.console.ConsoleLauncher", "execute", "--fail-if-no-tests")
    vectors = str(PROJECT / "tests/conformance/vectors/marks.json")
    variables = environment(TICKETING_CONFIG=str(node.config), JDBC_URL=url, MARK_VECTORS=vectors)
    run(*java_for_tests(folder), *junit, "--select-package=fencing", selection, env=variables)


class FrameworkChecks:
    def test_the_junit_tests_of_jdbc_and_jpa_pass(self, jpa_project, node, jdbc_url):
        run_junit(jpa_project, node, jdbc_url, "--exclude-tag=mysql")

    @pytest.mark.parametrize("database", ["mysql", pytest.param("mariadb", marks=pytest.mark.exhaustive)])
    def test_the_junit_tests_of_mysql_pass(self, jpa_project, node, request, database):
        server = request.getfixturevalue(f"{database}_server")
        url = f"jdbc:{database}://127.0.0.1:{server.port}/{server.new_database()}?user=root"
        run_junit(jpa_project, node, url, "--include-tag=mysql")

    @pytest.mark.exhaustive
    def test_a_pool_without_autocommit_sells_behind_pgpool(self, jpa_project, node, postgres, db):
        with postgres.pgpool() as socket, closing(Relay(socket)) as relay:
            url = jdbc_url_of(db).replace(f":{postgres.port}/", f":{relay.port}/")
            run_junit(jpa_project, node, url, "--include-tag=pgpool")

    def test_the_guide_quotes_the_shop(self):
        for source in (
            CONTROLLER,
            CONTROLLER.with_name("LockErrors.java"),
            "pom.xml",
            "schema.sql",
            "schema-mysql.sql",
        ):
            assert_quoted("clients/jvm/spring/README.md", SHOP / source)

    def test_the_shop_creates_the_librarys_marks_table(self):
        assert marks_schema("postgresql") in (SHOP / "schema.sql").read_text()
        assert marks_schema("mysql") in (SHOP / "schema-mysql.sql").read_text()

    def test_the_shop_sells_each_seat_once_in_a_rush(self, jpa_project, tmp_path):
        check_rush(shop_in(jpa_project), tmp_path)

    @pytest.mark.exhaustive
    def test_the_shop_passes_the_rush_on_mysql(self, jpa_project, tmp_path):
        check_rush(shop_in(jpa_project), tmp_path, MySQL)

    @pytest.mark.exhaustive
    def test_the_shop_passes_the_rush_with_a_lagging_replica(self, jpa_project, tmp_path):
        folder = shutil.copytree(jpa_project, tmp_path / "shop")
        # A request keeps its first connection, so the login must be read-only for the look-up to reach the replica.
        login = folder / CONTROLLER.with_name("Customers.java")
        read_only = "@org.springframework.transaction.annotation.Transactional(readOnly = true)"
        login.write_text(login.read_text().replace("interface ", f"{read_only} interface "))
        compile_in(folder, login, Path(__file__).with_name("ReadReplica.java"))
        check_rush(shop_in(folder), tmp_path, WithReplica)

    @pytest.mark.exhaustive
    def test_the_shop_oversells_without_its_lock(self, jpa_project, tmp_path):
        folder = shutil.copytree(jpa_project, tmp_path / "shop")
        source = folder / CONTROLLER
        source.write_text(source.read_text().replace('"seat:" + id', '"seat:" + java.util.UUID.randomUUID()'))
        compile_in(folder, source)
        check_oversells(shop_in(folder), tmp_path)
