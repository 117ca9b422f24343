"""Builds Maven projects outside the checkout, from the release packages."""

import os
import shlex
import subprocess
import xml.etree.ElementTree as ET

from tests.conformance.library import JAVA_OPTIONS
from tests.support.own_network import shared_network
from tests.support.packages import dist

BOOT = "4.2.1"


def coordinates(artifact):
    """The XML for group:artifact:version:scope. The last two may be empty or absent."""
    parts = zip(("groupId", "artifactId", "version", "scope"), artifact.split(":"), strict=False)
    return "".join(f"<{tag}>{value}</{tag}>" for tag, value in parts if value)


def with_dependencies(pom, *artifacts):
    added = "".join(f"<dependency>{coordinates(each)}</dependency>" for each in artifacts)
    return pom.replace("</dependencies>", f"{added}</dependencies>")


def java_options(folder):
    return [*JAVA_OPTIONS, "-cp", f"{folder}/target/classes:{folder}/target/dependency/*"]


def jdbc_url_of(db):
    return f"jdbc:postgresql://{db.info.host}:{db.info.port}/{db.info.dbname}?user={db.info.user}"


def run_maven(script, folder):
    environment = os.environ | {"DIST": str(dist("jvm")), "MAVEN_OPTS": " ".join(JAVA_OPTIONS)}
    with shared_network():
        command = ["sh", "-ec", script]
        done = subprocess.run(
            command, cwd=folder, env=environment, capture_output=True, text=True, timeout=900, check=False
        )
    assert done.returncode == 0, done.stdout + done.stderr


def run_tests(folder, *options):
    """Return how many JUnit tests passed. TICKETING_ADDRS names no node, so a helper that obeys it fails."""
    variables = "TICKETING_TEST_CONFIG= TICKETING_ADDRS=not/an/address"
    jvm = shlex.quote(" ".join(JAVA_OPTIONS))
    run_maven(f"{variables} mvn --quiet test -DargLine={jvm} {shlex.join(options)}", folder)
    suites = [ET.parse(file).getroot() for file in folder.glob("target/surefire-reports/TEST-*.xml")]
    return sum(int(suite.get("tests")) - int(suite.get("skipped")) for suite in suites)
