"""`make release-check` continues where it stopped, and passes only if every suite has."""

import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.cluster import environment
from tests.support.source_tree import PROJECT
from tools.release_record import RECORD
from tools.release_suites import SEARCHED, SUITES

pytestmark = pytest.mark.slow

PROGRAM = "from tools.release_check import *; sys.exit(main([Suite(*each) for each in {!r}], {!r}))"
FIRST, SECOND = ("first", 0, "a", "echo ran first"), ("second", 0, ".", "echo ran second")
HANGS = ("hangs", 0, "b", 'echo ran hangs; [ -z "$HANG" ] || exec sleep 600')


def git(*words):
    subprocess.run(["git", "-c", "user.name=test", "-c", "user.email=test@example.com", *words], check=True)


def commit():
    git("add", ".")
    git("commit", "--quiet", "--no-gpg-sign", "--message", "change")


@pytest.fixture(autouse=True)
def repository(tmp_path, monkeypatch):
    folder = tmp_path / "repository"
    (folder / "tests").mkdir(parents=True)
    for name in "ab":
        (folder / name).touch()
    monkeypatch.chdir(folder)
    git("init", "--quiet")
    commit()
    return folder


def change(path, text="changed"):
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Path(path).write_text(text)
    commit()


def start(suites, *words, release="1.0.0", **variables):
    command = [sys.executable, "-c", PROGRAM.format(suites, release), *words]
    return subprocess.Popen(
        command, env=environment(**variables), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    )


def check(suites, *words, says="", **variables):
    """Return the exit code and the suites that ran."""
    process = start(suites, *words, **variables)
    output = process.communicate(timeout=120)[0]
    assert says in " ".join(output.split())
    return process.returncode, re.findall(r"(?m)^ran (.*)", output)


def test_a_result_holds_until_its_inputs_or_its_command_change(repository):
    assert check([FIRST, SECOND]) == (0, ["first", "second"])
    assert check([FIRST, SECOND]) == (0, [])
    (repository / "b").write_text("changed")
    assert check([FIRST, SECOND], says="second cannot run: commit") == (1, [])
    commit()
    assert check([FIRST, SECOND]) == (0, ["second"])
    assert check([(*FIRST[:3], "echo ran another"), SECOND]) == (0, ["another"])
    assert list(json.loads(RECORD.read_text())) == ["first", "second"]


def test_a_listed_page_counts_although_the_inputs_exclude_it(repository: Path) -> None:
    suites = [("reads", 0, ". :!b", "echo ran reads", "", "b"), ("other", 0, ". :!b", "echo ran other")]
    assert check(suites) == (0, ["reads", "other"])
    (repository / "b").write_text("changed")
    assert check(suites, says="reads cannot run: commit") == (1, [])
    commit()
    assert check(suites) == (0, ["reads"])


def test_a_suite_that_runs_a_pages_samples_does_not_depend_on_its_prose():
    suites = [("runs", 0, ". :!*.md", "echo ran runs", "", "", "*.md")]
    page = "{}\n\n```sh\n{}\n```\n\n{}\n\n    {}\n\n1. Step\n   ```\n   {}\n   ```\n"
    parts = ["prose", "fenced", "more prose", "indented", "in a list"]
    change("page.md", page.format(*parts))
    assert check(suites) == (0, ["runs"])
    for place, is_sample in enumerate([False, True, False, True, True]):
        parts[place] += " changed"
        change("page.md", page.format(*parts))
        assert check(suites) == (0, ["runs"] if is_sample else []), parts[place]


def test_the_ranges_of_new_seeds_void_no_result():
    Path(SEARCHED).parent.mkdir()
    suites = [SECOND, ("searches", 0, ".", f"echo ran searches; echo 1000 >>{SEARCHED}")]
    assert check(suites) == (0, ["second", "searches"])
    commit()
    assert check(suites) == (0, [])


def test_the_record_counts_the_attempts_of_one_release():
    suites = [("flaky", 0, "a", '[ "$LUCKY" ]')]
    check(suites)
    check(suites, "--only", "flaky")
    assert check(suites, "--only", "flaky", LUCKY="1", says="flaky passed (2 of 3 attempts failed)")[0] == 0
    change("a")
    assert check(suites, LUCKY="1", says="flaky passed (2 of 4 attempts failed)")[0] == 0
    change("a", "the next release")
    assert check(suites, LUCKY="1", release="1.1.0", says="flaky passed 1 of 1 suites")[0] == 0


class TestCarrying:
    NAMES = ("ci", "released-commands", "kubernetes", "simulator")
    SUITES = tuple((name, 0, ". :!*.md", f"echo ran {name}", "", f"{name}.md") for name in NAMES)
    DASHBOARD = "ticketing/tui/help.py"

    def carry(self, revision="HEAD", *words, **options):
        return check(self.SUITES, "--carry", revision, "--reason", "one word of help", *words, **options)

    def test_only_ci_and_the_suites_of_the_area_run_again(self):
        check(self.SUITES)
        change(self.DASHBOARD)
        head = subprocess.check_output(["git", "rev-parse", "--short=12", "HEAD"], text=True).strip()
        assert self.carry(says=f"kubernetes passed carried over {head}: one word of help") == (1, [])
        assert check(self.SUITES) == (0, ["ci", "released-commands"])
        carried = {name: entry.get("carried") for name, entry in json.loads(RECORD.read_text()).items()}
        over = [{"commit": head, "reason": "one word of help"}]
        assert carried == {"ci": None, "released-commands": None, "kubernetes": over, "simulator": over}

    def test_each_commit_needs_its_own_carry(self):
        check(self.SUITES)
        change(self.DASHBOARD)
        change(self.DASHBOARD, "again")
        self.carry(says="No result was carried")
        self.carry("HEAD^", says="0 of 4 suites have passed")
        self.carry("HEAD", "--only", "simulator")
        assert check(self.SUITES) == (0, ["ci", "released-commands", "kubernetes"])
        assert len(json.loads(RECORD.read_text())["simulator"]["carried"]) == 2

    def test_a_repair_that_also_changes_raft_carries_nothing(self):
        check(self.SUITES)
        Path("ticketing/raft").mkdir(parents=True)
        Path("ticketing/raft/core.py").touch()
        change(self.DASHBOARD)
        self.carry(says="No result was carried")
        assert check(self.SUITES) == (0, list(self.NAMES))

    def test_a_suite_sees_its_own_page(self):
        check(self.SUITES)
        Path("kubernetes.md").touch()
        change(self.DASHBOARD)
        self.carry()
        assert check(self.SUITES) == (0, ["ci", "released-commands", "kubernetes"])

    def test_every_suite_must_have_passed_for_this_release(self):
        check(self.SUITES, release="0.9.0")
        change("a")
        check(self.SUITES, "--only", "ci", "released-commands", "kubernetes")
        change(self.DASHBOARD)
        self.carry(says="have not passed for 1.0.0 yet: simulator.")
        assert "carried" not in RECORD.read_text()

    def test_a_failure_is_not_carried(self):
        suites = [("simulator", 0, ".", 'echo ran simulator; [ -z "$FAIL" ]')]
        check(suites)
        check(suites, "--only", "simulator", FAIL="1")
        change(self.DASHBOARD)
        check(suites, "--carry", "HEAD", "--reason", "help", says="No result was carried")
        assert check(suites) == (0, ["simulator"])

    def test_a_missing_reason_or_an_unknown_commit_changes_nothing(self):
        check(self.SUITES)
        change(self.DASHBOARD)
        before = RECORD.read_text()
        assert check(
            self.SUITES, "--carry", "HEAD", "--reason", " ", says="needs its commit and a reason"
        ) == (2, [])
        assert check(self.SUITES, "--reason", "help", says="needs its commit and a reason") == (2, [])
        assert self.carry("absent", says="Name a commit from `git log`") == (1, [])
        assert RECORD.read_text() == before


def test_a_killed_check_continues_in_a_fresh_clone(tmp_path, monkeypatch):
    suites = [FIRST, ("kills", 0, "b", 'echo ran kills; [ -z "$KILL" ] || kill -9 $PPID'), SECOND]
    assert check(suites, KILL="1") == (-signal.SIGKILL, ["first", "kills"])
    commit()
    git("clone", "--quiet", ".", tmp_path / "clone")
    monkeypatch.chdir(tmp_path / "clone")
    assert check(suites) == (0, ["kills", "second"])


@pytest.mark.parametrize("number", [signal.SIGHUP, signal.SIGINT, signal.SIGTERM])
def test_a_signal_ends_the_suite_without_a_result(number):
    hangs = ("hangs", 0, "b", f"""exec {sys.executable} -uc 'import time; print("ran"); time.sleep(600)'""")
    process = start([hangs])
    assert "ran\n" in process.stdout
    process.send_signal(number)
    process.communicate(timeout=60)  # A surviving suite would keep the pipe open.
    assert (process.returncode, RECORD.exists()) == (1, False)


def test_a_second_signal_does_not_leave_a_part_of_the_suite_running(tmp_path):
    # The shell's background job ignores SIGINT. Its trap sends the second signal during the clean-up.
    command = f"trap 'kill $PPID; sleep 0.2; touch {tmp_path}/clean' INT; sleep 100 & echo ran; wait"
    process = start([("stubborn", 0, "b", command)])
    assert "ran\n" in process.stdout
    process.terminate()
    process.communicate(timeout=60)  # A surviving job would keep the pipe open.
    assert (tmp_path / "clean").exists()


def test_the_time_limit_passes_over_a_long_suite_and_stops_a_late_one():
    assert check([("long", 30, "a", "echo ran long"), FIRST], "--minutes=20") == (1, ["first"])
    assert check([HANGS], "--minutes=0.01", HANG="1", says="hangs not run")[0] == 1


def test_a_failure_is_not_retried_unless_it_is_named():
    suites = [("fails", 0, "a", 'echo ran fails; [ "$FIXED" ]'), SECOND]
    assert check(suites) == (1, ["fails", "second"])
    assert check(suites, FIXED="1", says="fails FAILED") == (1, [])
    assert check(suites, "--only", "fails", FIXED="1") == (0, ["fails"])


def test_a_suite_without_its_program_has_not_passed():
    assert check([(*FIRST, "sh absent"), SECOND], says="first cannot run: it needs absent") == (1, ["second"])


def test_a_test_without_its_program_fails_the_suite(tmp_path, monkeypatch):
    monkeypatch.delenv("TICKETING_TESTS_STRICT", raising=False)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    file = tmp_path / "test_it.py"
    file.write_text("from tests.support.needs import missing\ndef test(): missing('no Go', optional=True)")
    command = f"{sys.executable} -m pytest {file}"
    subprocess.run(command, shell=True, env=os.environ | {"PYTHONPATH": str(PROJECT)}, check=True)
    assert check([("skips", 0, "a", command)], says="Failed: no Go") == (1, [])


def test_a_suite_whose_inputs_change_meanwhile_has_no_result():
    assert check([("edits", 0, "a", "echo changed >a")]) == (1, [])
    assert not RECORD.exists()


def test_the_callers_variables_cannot_narrow_a_suite():
    suite = ("all", 0, "a", "echo ran all$MAKEFLAGS$CONFORMANCE")
    assert check([suite], MAKEFLAGS="TESTS=tests/raft", CONFORMANCE="no") == (0, ["all"])


def test_the_real_suites_name_files_and_targets_that_exist():
    paths = {re.sub(r"^:(!|\(.*\))", "", path) for suite in SUITES for path in suite.inputs.split()}
    paths |= {path for suite in SUITES for path in re.findall(r"tests/[\w/.]+", suite.command)}
    git("-C", PROJECT, "ls-files", "--error-unmatch", *paths)
    targets = {target for suite in SUITES for target in re.findall(r"make (\S+)", suite.command)}
    subprocess.run(["make", "--dry-run", *targets], cwd=PROJECT, check=True)
