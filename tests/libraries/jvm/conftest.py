"""A new Maven project outside the checkout, made as clients/jvm/README.md says."""

import shutil

import psycopg
import pytest

from tests.conformance.library import JAVA_OPTIONS, PROJECT, jvm_library
from tests.libraries.jvm.guide import blocks, spring_dependencies
from tests.libraries.jvm.maven import (
    BOOT,
    coordinates,
    java_options,
    jdbc_url_of,
    run_maven,
    with_dependencies,
)
from tests.project.examples.service import SERVICES
from tests.support.mysql import mariadb_server, mysql_server  # noqa: F401 (fixtures)
from tests.support.needs import missing
from tests.support.postgres import (
    USER,
    postgres,  # noqa: F401 (a fixture)
)
from ticketing.fencing import create_marks
from ticketing.testing import TemporaryNode

TEST_TOOLS = (
    "org.junit.jupiter:junit-jupiter::test",
    "org.junit.platform:junit-platform-console::test",
    "org.mockito:mockito-core::test",
    "org.mariadb.jdbc:mariadb-java-client::test",
    "com.grack:nanojson:1.10:test",
)
KOTLIN = "<groupId>org.jetbrains.kotlin</groupId><version>2.5.0</version>"
KOTLIN_POM = f"""
<dependency>{KOTLIN}<artifactId>kotlin-stdlib</artifactId></dependency></dependencies>
<build>
<sourceDirectory>src/main/kotlin</sourceDirectory>
<plugins><plugin>{KOTLIN}<artifactId>kotlin-maven-plugin</artifactId></plugin></plugins>
</build>
"""
IMPORTS = """
java.sql.* javax.sql.DataSource java.time.* java.util.* java.util.concurrent.* ticketing.*
ticketing.shedlock.* ticketing.spring.*
net.javacrumbs.shedlock.core.* net.javacrumbs.shedlock.spring.annotation.*
org.springframework.beans.factory.annotation.* org.springframework.context.annotation.*
org.springframework.jdbc.core.* org.springframework.scheduling.annotation.* org.springframework.stereotype.*
"""
TEST_IMPORTS = """
ticketing.* ticketing.junit.* ticketing.spring.* org.junit.jupiter.api.* org.springframework.beans.factory.annotation.*
org.springframework.boot.test.context.*
"""


@pytest.fixture(scope="session")
def project(tmp_path_factory):
    """The guide's first program, built with its commands."""
    if not jvm_library().command:  # A built driver shows that Java and Maven are installed.
        missing(jvm_library().missing, optional=True)
    folder = tmp_path_factory.mktemp("shop")
    (folder / "src/main/java").mkdir(parents=True)
    (folder / "src/main/java/Main.java").write_text(blocks("java")[0])
    (folder / "pom.xml").write_text(blocks("xml")[0])
    run_maven(blocks("sh")[0] + blocks("sh")[1], folder)
    return folder


@pytest.fixture(scope="session")
def service_command(project, tmp_path_factory):
    folder = tmp_path_factory.mktemp("service") / "java"
    shutil.copytree(SERVICES / "java", folder, ignore=shutil.ignore_patterns("target"))
    run_maven(blocks("sh")[1], folder)
    return ["java", *java_options(folder), "BoxOffice"]


def write_source(file, imports, text):
    file.parent.mkdir(parents=True, exist_ok=True)
    header = "".join(f"import {name};\n" for name in imports.split())
    file.write_text(f"package {file.parent.name};\n{header}{text}")


@pytest.fixture(scope="session")
def spring_project(project, tmp_path_factory):
    """tests/libraries/jvm/shop and the guides' other examples, built as a Spring Boot application."""
    folder = tmp_path_factory.mktemp("spring")
    shutil.copytree(PROJECT / "tests/libraries/jvm/shop/src/main", folder / "src/main")
    shutil.copy(
        PROJECT / "examples/shops/spring/src/main/java/shop/LockErrors.java",
        folder / "src/main/java/shop",
    )
    *beans, test = blocks("java", "spring/README.md")
    write_source(folder / "src/main/java/shop/Guide.java", IMPORTS, "".join(blocks("java")[1:-1] + beans))
    assertions = "import static org.junit.jupiter.api.Assertions.*;\n"
    application = "@org.springframework.boot.autoconfigure.SpringBootApplication class Reports {}"
    write_source(
        folder / "src/test/java/reports/ReportTest.java", TEST_IMPORTS, assertions + test + application
    )
    pom = with_dependencies((project / "pom.xml").read_text(), *spring_dependencies())
    parent = coordinates(f"org.springframework.boot:spring-boot-starter-parent:{BOOT}")
    (folder / "pom.xml").write_text(pom.replace("<properties>", f"<parent>{parent}</parent><properties>"))
    run_maven("mvn --quiet compile dependency:copy-dependencies -DincludeScope=runtime", folder)
    return folder


@pytest.fixture(scope="session")
def jpa_project(project, tmp_path_factory):
    """The example shop, built with the tests of tests/libraries/jvm/shop."""
    folder = tmp_path_factory.mktemp("jpa") / "shop"
    shutil.copytree(PROJECT / "examples/shops/spring", folder, ignore=shutil.ignore_patterns("target"))
    shutil.copytree(PROJECT / "tests/libraries/jvm/shop/src/test", folder / "src/test")
    pom = with_dependencies((folder / "pom.xml").read_text(), *TEST_TOOLS)
    (folder / "pom.xml").write_text(pom)
    run_maven("mvn --quiet test-compile dependency:copy-dependencies", folder)
    return folder


@pytest.fixture(scope="session")
def java(spring_project):
    """The command that runs a class of tests/libraries/jvm/shop."""
    return ["java", *java_options(spring_project)]


@pytest.fixture
def kotlin(project, tmp_path):
    """The command that runs a class of the guide's Kotlin program, or of the Kotlin files in tests/libraries/jvm."""
    source = tmp_path / "src/main/kotlin"
    source.mkdir(parents=True)
    (source / "Main.kt").write_text(blocks("kotlin")[0])
    (source / "WithLock.kt").write_text(blocks("kotlin")[1])
    for file in PROJECT.glob("tests/libraries/jvm/*.kt"):
        shutil.copy(file, source)
    pom = (project / "pom.xml").read_text().replace("</dependencies>", KOTLIN_POM)
    pom = with_dependencies(pom, "org.jetbrains.kotlinx:kotlinx-coroutines-core:1.11.0")
    (tmp_path / "pom.xml").write_text(pom)
    # The compiler's daemon would outlive the tests.
    run_maven(
        "mvn --quiet -Dkotlin.compiler.daemon=false kotlin:compile dependency:copy-dependencies", tmp_path
    )
    return ["java", *JAVA_OPTIONS, "-cp", f"{tmp_path}/target/classes:{tmp_path}/target/dependency/*"]


@pytest.fixture(scope="module")
def node():
    with TemporaryNode() as node:
        yield node


@pytest.fixture
def db(postgres):  # noqa: F811
    url = f"host=127.0.0.1 port={postgres.port} dbname={postgres.new_database()} user={USER}"
    with psycopg.connect(url, autocommit=True) as connection:
        create_marks(connection)
        yield connection


@pytest.fixture
def jdbc_url(db):
    return jdbc_url_of(db)
