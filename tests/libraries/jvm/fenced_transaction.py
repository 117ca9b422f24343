"""The fenced transaction through JDBC, Spring and JPA, and the example shop that uses it."""

import shutil
from pathlib import Path

import psycopg
import pytest

from tests.conformance.library import JAVA_OPTIONS, PROJECT
from tests.fencing.contract import Contract, Driver, ProcessSeller
from tests.libraries.jvm.maven import BOOT_3, BOOT_4, java_options, jdbc_url_of
from tests.project.examples.service import assert_quoted
from tests.project.examples.shop_rush import Shop, check_oversells, check_rush
from tests.support.cluster import environment
from tests.support.packages import run
from ticketing.fencing import marks_schema

SHOP = PROJECT / "examples/shops/spring"
CONTROLLER = Path("src/main/java/shop/BoxOffice.java")
INTERRUPT = dict.fromkeys(
    ["timeout", "signal"], "Java stops a thread only by an interrupt, which is `cancel`"
)
SPRING = INTERRUPT | dict.fromkeys(["commit", "rollback"], "the work gets no connection")
JDBC = INTERRUPT | {"hooks": "JDBC has none"}
UNGUARDED = dict.fromkeys(["commit", "rollback"], "only the pool's seller uses withCommitGuard")


def java_for_tests(folder):
    *options, path = java_options(folder)
    return ["java", *options, f"{folder}/target/test-classes:{path}"]


class JvmContract(Contract):
    drivers = (
        Driver("connection", lacks=JDBC | UNGUARDED),
        Driver("pool", pooled=True, lacks=JDBC | {"outer": "a pool hands out no open transaction"}),
        Driver("spring", pooled=True, lacks=SPRING),
        Driver("jpa", pooled=True, lacks=SPRING),
    )

    @pytest.fixture(scope="class")
    @classmethod
    def seller(cls, jpa_project):
        with ProcessSeller([*java_for_tests(jpa_project(BOOT_4)), "fencing.Seller"]) as seller:
            yield seller


def shop_in(folder):
    def migrate(variables):
        with psycopg.connect(variables["DATABASE_URL"]) as db:
            db.execute((SHOP / "schema.sql").read_text())
            variables["SPRING_DATASOURCE_URL"] = jdbc_url_of(db)

    return Shop(start=lambda _: ["java", *java_options(folder), "shop.Shop"], migrate=migrate, cwd=folder)


class FrameworkChecks:
    @pytest.mark.parametrize(("boot", "hibernate"), [(BOOT_3, 6), (BOOT_4, 7)])
    def test_the_junit_tests_of_jdbc_and_jpa_pass(self, jpa_project, node, jdbc_url, boot, hibernate):
        folder = jpa_project(boot)
        assert list(folder.glob(f"target/dependency/hibernate-core-{hibernate}.*"))
        junit = ("org.junit.platform.console.ConsoleLauncher", "execute", "--fail-if-no-tests")
        variables = environment(TICKETING_CONFIG=str(node.config), JDBC_URL=jdbc_url)
        run(*java_for_tests(folder), *junit, "--select-package=fencing", env=variables)

    def test_the_guide_quotes_the_shop(self):
        for source in (CONTROLLER, "src/main/java/shop/Shop.java", "pom.xml", "schema.sql"):
            assert_quoted("clients/jvm/spring/README.md", SHOP / source)

    def test_the_shop_creates_the_librarys_marks_table(self):
        assert marks_schema("postgresql") in (SHOP / "schema.sql").read_text()

    def test_the_shop_sells_each_seat_once_in_a_rush(self, jpa_project, tmp_path):
        check_rush(shop_in(jpa_project(BOOT_4)), tmp_path)

    @pytest.mark.exhaustive
    def test_the_shop_oversells_without_its_lock(self, jpa_project, tmp_path):
        folder = shutil.copytree(jpa_project(BOOT_4), tmp_path / "shop")
        source = folder / CONTROLLER
        source.write_text(source.read_text().replace('"seat:" + id', '"seat:" + java.util.UUID.randomUUID()'))
        options = [*(f"-J{each}" for each in JAVA_OPTIONS), "-parameters", "-cp", java_options(folder)[-1]]
        run("javac", *options, "-d", folder / "target/classes", source)
        check_oversells(shop_in(folder), tmp_path)
