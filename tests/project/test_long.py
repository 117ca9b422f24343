"""`.ci/long` runs the suites that it is given. Here a script takes the place of make, and records its calls."""

import os
import re
import shutil
import subprocess

import pytest
import yaml

from tests.support.source_tree import PROJECT

MAKE = """#!/bin/sh
echo "$* strict=$TICKETING_TESTS_STRICT$PYTEST_ADDOPTS$TESTS_RELEASE" >>calls
[ "$1" != "$INTERRUPTS" ] || kill -INT $PPID
[ "$1" != "$FAILS" ]
"""


@pytest.fixture
def long(tmp_path):
    (tmp_path / ".ci").mkdir()
    script = shutil.copy(PROJECT / ".ci/long", tmp_path / ".ci")
    for name, text in (("make", MAKE), (".ci/install-packages", "#!/bin/sh\n")):
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)

    def run(*names, **variables):
        (tmp_path / "calls").write_text("")
        environment = os.environ | variables | {"PATH": f"{tmp_path}{os.pathsep}{os.environ['PATH']}"}
        done = subprocess.run([script, *names], env=environment, capture_output=True, text=True, timeout=60)
        return done, (tmp_path / "calls").read_text().splitlines()

    return run


def results(done):
    return dict(re.findall(r"^(\S+) +(passed|FAILED|stopped|not run) +\d+ s$", done.stdout, re.MULTILINE))


def test_a_failure_stops_no_other_suite_and_the_summary_names_it(long):
    done, calls = long("scale", "compiled-image", FAILS="test-scale")
    assert calls == ["test-scale strict=1", "test-compiled COMPILE=all strict=1"]
    assert (done.returncode, results(done)) == (1, {"scale": "FAILED", "compiled-image": "passed"})
    assert done.stdout.endswith("make long SUITES='scale'\n")


def test_ctrl_c_starts_no_further_suite(long):
    done, _ = long("scale", "machines", INTERRUPTS="test-scale")
    assert (done.returncode, results(done)) == (1, {"scale": "stopped", "machines": "not run"})


def test_no_inherited_variable_narrows_a_suite(long):
    done, calls = long("scale", PYTEST_ADDOPTS="-k one", TESTS_RELEASE="old")
    assert (done.returncode, calls) == (0, ["test-scale strict=1"])


def test_a_wrong_name_runs_nothing_and_lists_the_names(long):
    done, calls = long("scale", "scales")
    assert (done.returncode, calls) == (2, [])
    assert "'scales'" in done.stderr
    assert "\nsimulator\n" in done.stderr


def test_every_suite_names_targets_and_files_that_exist(long):
    done, calls = long()
    assert (done.returncode, len(calls)) == (0, len(results(done)))
    targets = re.findall(r"^([a-z-]+):", (PROJECT / "Makefile").read_text(), re.MULTILINE)
    assert {word for call in calls for word in call.split() if re.fullmatch(r"[a-z-]+", word)} <= {*targets}
    assert [path for path in re.findall(r"tests/\S+", " ".join(calls)) if not (PROJECT / path).exists()] == []


def test_the_workflow_and_the_manual_list_every_suite(long):
    names = list(results(long()[0]))
    workflow = yaml.safe_load((PROJECT / ".github/workflows/long.yml").read_text())
    assert workflow["jobs"]["suite"]["strategy"]["matrix"]["suite"] == names
    manual = (PROJECT / "tests/README.md").read_text()
    assert [name for name in names if f"`{name}`" not in manual] == []
