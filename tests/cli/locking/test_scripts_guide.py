"""The shell samples in docs/guides/jobs, against real nodes and PostgreSQL.

Set TICKETING_TESTS_STEP_S to make each step of a pipeline last longer. With 130, a pipeline outlasts the longest lease.
"""

import asyncio
import contextlib
import os
import shlex
import signal
import subprocess
import sys
from pathlib import Path

import psycopg
import pytest
import yaml

from tests.fencing.samples.published import FENCING, changed, sample
from tests.support.cli_process import TIMEOUT_S, Ticketing, alive
from tests.support.cluster import until_queued
from tests.support.needs import conda_program
from tests.support.postgres import USER, binaries, postgres  # noqa: F401 - a fixture
from tests.support.runbook import examples
from tests.support.waiting import until, until_sync

pytestmark = pytest.mark.process

STEP_S = float(os.environ.get("TICKETING_TESTS_STEP_S", "0"))
PAGE_OF = {
    None: "pipelines",
    "Hold a lock across a pipeline's steps": "pipelines",
    "Share several environments": "environments",
    "GitHub Actions": "github-and-gitlab",
    "GitLab CI": "github-and-gitlab",
    "Run a migration once": "migrations",
    "Reboot one host at a time": "reboots",
    "Give a tool time to save its state": "run-a-command",
}


def blocks(title, language="sh"):
    return examples(f"docs/guides/jobs/{PAGE_OF[title]}.md", title, language)


def write_program(path, text):
    path.write_text(text)
    path.chmod(0o700)


def processes_in(folder):
    """List the living processes whose working directory is in the folder."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if (process / "cwd").readlink().is_relative_to(folder) and alive(process.name):
                found.append(int(process.name))
    return found


@pytest.fixture
def work(tmp_path):
    """The scripts' directory. Whatever still runs in it ends with the test."""
    (work := tmp_path / "work").mkdir()
    yield work
    for pid in processes_in(work):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


@pytest.fixture
def start(standalone, work):
    """Start a script in `work`, which is also the first entry of its PATH."""

    def start(script, **variables):
        environment = Ticketing(standalone.config).environment | {"JOB_ID": "41"} | variables
        environment["PATH"] = f"{work}:{environment['PATH']}"
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        return subprocess.Popen(
            ["sh", "-c", script], cwd=work, env=environment, start_new_session=True, **pipes
        )

    return start


def finish(process):
    out, err = process.communicate(timeout=TIMEOUT_S)
    return process.returncode, out, err


def test_each_pipeline_deploys_to_its_own_environment_or_not_at_all(start, work):
    (script,) = blocks("Share several environments")
    write_program(work / "deploy.sh", '#!/bin/sh\necho "$1"\n')
    for slot in range(3):
        assert finish(start(script, JOB_ID=str(slot))) == (0, f"test-{slot}\n", "")
    assert finish(start(changed(script, "--wait 1h", "--wait 0")))[:2] == (3, "")


async def test_two_pipelines_take_turns_through_a_leader_kill(make_cluster, work):
    cluster = make_cluster(3)
    cluster.start()
    await cluster.wait_healthy(TIMEOUT_S)
    environment = Ticketing(cluster.folder / "client.toml").environment | {"CI": "true"}
    steps = blocks("Hold a lock across a pipeline's steps")
    (log := work / "log").touch()

    async def pipeline(name):
        (workspace := work / name).mkdir()
        for task in ("deploy", "test"):
            lines = [
                "#!/bin/sh",
                f"echo {name} begins {task} >> ../log",
                f"until [ -e ../killed ]; do sleep 0.1; done; sleep {STEP_S}",
                f"echo {name} ends {task} >> ../log",
            ]
            write_program(workspace / f"{task}.sh", "\n".join(lines))
        output = ""
        for step in steps:
            pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
            process = await asyncio.create_subprocess_shell(
                step, cwd=workspace, env=environment | {"JOB_ID": name}, start_new_session=True, **pipes
            )
            output += (await process.communicate())[0].decode()
            assert process.returncode == 0, output
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)  # As a runner may, when a step has ended.
        return output

    async with asyncio.timeout(2 * TIMEOUT_S + 4 * STEP_S), asyncio.TaskGroup() as tasks:
        first = tasks.create_task(pipeline("a"))
        await until(log.read_text, "the first deployment", TIMEOUT_S)
        second = tasks.create_task(pipeline("b"))
        await until_queued(cluster, "staging", 1)
        (await cluster.leader()).kill()
        await until_queued(cluster, "staging", 1)
        (work / "killed").touch()
    assert log.read_text().splitlines() == [
        f"{name} {event} {task}"
        for name in "ab"
        for task in ("deploy", "test")
        for event in ("begins", "ends")
    ]
    assert first.result() == "extended\nreleased\n"
    assert second.result().endswith("extended\nreleased\n")
    await until(lambda: not processes_in(work), "no process remains", TIMEOUT_S)


def test_pipeline_that_has_lost_its_lock_does_not_begin_the_next_step(start, work):
    for task in ("deploy", "test"):
        write_program(work / f"{task}.sh", f"echo {task}")
    deploy, test, release = blocks("Hold a lock across a pipeline's steps")
    assert finish(start(deploy)) == (0, "deploy\n", "")
    assert (
        finish(start("ticketing locks revoke staging $(cat ../41.staging.token) --reason test --yes"))[0] == 0
    )
    assert [finish(start(step))[:2] for step in (test, release)] == [(10, "")] * 2


def test_last_step_does_nothing_if_the_first_got_no_lock(start):
    deploy, _, release = blocks("Hold a lock across a pipeline's steps")
    assert finish(start(release)) == (0, "", "")
    code, token, _ = finish(start("ticketing acquire staging --lease 250"))
    assert (code, finish(start(changed(deploy, "--wait 1h", "--wait 0")))[0]) == (0, 3)
    assert finish(start(release)) == (0, "", "")
    assert finish(start(f"ticketing release staging {token}"))[0] == 0


def test_checkout_between_the_steps_does_not_lose_the_token(start, work):
    for task in ("deploy", "test"):
        write_program(work / f"{task}.sh", "true")
    assert finish(start("git init -q && git add ."))[0] == 0
    steps = blocks("Hold a lock across a pipeline's steps")
    results = [finish(start(f"git clean -ffdxq\n{step}"))[:2] for step in steps]
    assert results == [(0, ""), (0, "extended\n"), (0, "released\n")]


def start_step(start, work, text, **variables):
    """Start a step as GitHub's runner does. A signal to the result reaches only the step's shell."""
    (work / "step").write_text(text)
    return start("exec bash -e step", **variables)


@pytest.mark.parametrize("title", [None, "Hold a lock across a pipeline's steps"], ids=["run", "acquire"])
def test_step_that_is_cancelled_while_it_waits_deploys_nothing(start, work, title):
    for name in ("deploy.sh", "deploy-and-test.sh"):
        write_program(work / name, "touch deployed")
    token = finish(start("ticketing acquire staging --lease 250"))[1]
    step = start_step(start, work, blocks(title)[0], CI="true")
    assert step.stderr.readline().startswith("Waiting: staging is held")
    step.send_signal(signal.SIGINT)
    if title is None:
        step.wait(TIMEOUT_S)
    assert finish(start(f"ticketing release staging {token}"))[0] == 0
    assert (finish(step)[0] != 0, (work / "deployed").exists()) == (True, False)
    if title is not None:
        assert finish(start(blocks(title)[-1]))[:2] == (0, "released\n")


def pipeline_file(title, standalone):
    (text,) = blocks(title, "yaml")
    return changed(text, "/etc/ticketing/client.toml", str(standalone.config))


def test_github_workflow_passes_actionlint(standalone):
    words = [conda_program("actionlint-1.7", "actionlint"), "-"]
    done = subprocess.run(
        words, input=pipeline_file("GitHub Actions", standalone), capture_output=True, text=True
    )
    assert (done.returncode, done.stdout) == (0, ""), done.stderr


@pytest.mark.parametrize("test_code", [0, 1], ids=["passes", "fails"])
def test_github_workflow_holds_the_key_through_its_steps(start, work, standalone, tmp_path, test_code):
    (work / "staging.yml").write_text(pipeline_file("GitHub Actions", standalone))
    rival = 'ticketing acquire staging --wait 0; echo "${0##*/} $?" >> ' + shlex.quote(
        str(log := tmp_path / "log")
    )
    write_program(work / "deploy.sh", f"#!/bin/sh\n{rival}")
    write_program(work / "test.sh", f"#!/bin/sh\n{rival}; exit {test_code}")
    # On the host, and with its own checkout, act needs neither Docker nor the network.
    act = [conda_program("act-0.2", "act"), "push", "-W", "staging.yml", "-P", "self-hosted=-self-hosted"]
    offline = ["--action-offline-mode", "--no-cache-server", "--container-daemon-socket", "-"]
    variables = {name: str(tmp_path) for name in ("HOME", "XDG_CACHE_HOME", "XDG_CONFIG_HOME")}
    variables |= {"ACT_DISABLE_VERSION_CHECK": "1", "DOCKER_HOST": f"unix://{tmp_path}/no-docker"}
    code, out, err = finish(start(shlex.join(map(str, act + offline)), **variables))
    assert (code, out.count("| extended"), out.count("| released")) == (test_code, 2, 1), out + err
    assert log.read_text() == "deploy.sh 3\ntest.sh 3\n"


def test_gitlab_job_names_the_job_that_it_waits_for(start, work, standalone):
    job = yaml.safe_load(pipeline_file("GitLab CI", standalone))["staging"]
    write_program(work / "deploy-and-test.sh", "echo deploying; until [ -e go ]; do sleep 0.05; done")

    def start_job(number):
        return start("\n".join(job["script"]), CI="true", CI_JOB_URL=f"jobs/{number}", **job["variables"])

    first = start_job(41)
    assert first.stdout.readline() == "deploying\n"
    second = start_job(42)
    assert 'note "jobs/41"' in second.stderr.readline()
    (work / "go").touch()
    assert [finish(each)[:2] for each in (first, second)] == [(0, ""), (0, "deploying\n")]


class Migration:
    """The guide's migration, on a price of 5. It stays in its UPDATE while `blocker` has the price locked."""

    def __init__(self, db, blocker, start):
        self.db, self.blocker, self.start = db, blocker, start
        self.command, self.script = blocks("Run a migration once")

    def start_replica(self, waiting):
        """Start a replica, and wait until the database has this many blocked statements."""
        replica = self.start(f"exec {self.command}")
        query = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'"
        until_sync(lambda: self.db.execute(query).fetchone() == (waiting,))
        return replica

    def price(self):
        return self.db.execute("SELECT amount FROM prices").fetchone()[0]


@pytest.fixture
def migration(postgres, start, work, monkeypatch):  # noqa: F811
    for name, value in {"HOST": postgres.folder, "USER": USER, "DATABASE": postgres.new_database()}.items():
        monkeypatch.setenv(f"PG{name}", str(value))
    monkeypatch.setenv("PATH", str(binaries()), prepend=os.pathsep)
    with psycopg.connect(autocommit=True) as db, psycopg.connect() as blocker:
        db.execute(sample(FENCING, 'ticketing_marks (key text COLLATE "C"'))
        db.execute(
            "CREATE TABLE migrations (name text PRIMARY KEY); CREATE TABLE prices AS SELECT 5 AS amount"
        )
        blocker.execute("SELECT FROM prices FOR UPDATE")
        found = Migration(db, blocker, start)
        write_program(work / "migrate.sh", found.script)
        yield found


@pytest.mark.parametrize("commit_is_sent", [False, True], ids=["rolled back", "committed"])
def test_stopped_migration_is_applied_once(migration, work, commit_is_sent):
    if commit_is_sent:  # As by a tool that sends a whole file at once. psql joins statements at `\;`.
        script = changed(changed(migration.script, "* 100;", r"* 100\;"), "cents');\n", "cents')\\;\n")
        write_program(work / "migrate.sh", script)
    first = migration.start_replica(waiting=1)
    first.terminate()
    assert finish(first)[0] == 143
    second = migration.start_replica(waiting=2)
    migration.blocker.rollback()
    assert finish(second) == (0, "already applied\n" if commit_is_sent else "applied\n", "")
    assert migration.price() == 500


def test_frozen_migration_is_rolled_back_and_its_token_is_refused(migration, start):
    stale = "TICKETING_KEY=migrate TICKETING_FENCING_TOKEN=7 exec ./migrate.sh"
    frozen = start(stale)
    query = "SELECT FROM pg_stat_activity WHERE wait_event_type = 'Lock'"
    until_sync(lambda: migration.db.execute(query).rowcount)
    frozen.send_signal(signal.SIGSTOP)
    second = migration.start_replica(waiting=2)
    migration.blocker.rollback()
    assert finish(second) == (0, "applied\n", "")
    frozen.send_signal(signal.SIGCONT)
    assert finish(frozen)[0] != 0
    code, out, err = finish(start(stale))
    assert (code, out, "a later holder" in err, migration.price()) == (3, "", True, 500)


SSH = """#!/bin/sh
# A host that goes through one state of a reboot for each look at its boot ID.
while [ "${1#-}" != "$1" ]; do [ "$1" = -o ] && shift; shift; done
host=$1 state=$(cat "$1" 2>/dev/null || echo up) boots=$(grep -c "$1 reboots" log)
case "$2 $state" in
  "sudo up") echo "$host reboots" >> log; echo stopping > "$host"; exit 255 ;;
  "cat up") echo "$boots" ;;
  "cat stopping") echo $((boots - 1)); echo down > "$host" ;;
  "cat down") [ -e power ] && echo booting > "$host"; exit 255 ;;
  "cat booting") echo "$boots" ;;
  "systemctl booting") echo up > "$host"; exit 3 ;;
  "systemctl up") echo "$host serves" >> log ;;
  "systemctl down") ;;  # The old service, as the look at the boot ID has just left it.
  *) exit 1 ;;
esac
"""


def test_two_rolling_reboots_take_down_one_host_at_a_time(start, work):
    script, loop = blocks("Reboot one host at a time")
    write_program(work / "reboot-host.sh", changed(script, "sleep 5", "sleep 0.05"))
    write_program(work / "ssh", SSH)
    (log := work / "log").touch()
    web = start(loop)
    until_sync(log.read_text)
    other = start(changed(loop, "web-1 web-2", "db-1"), CI="true")
    assert 'note "web-1"' in other.stderr.readline()
    (work / "power").touch()
    assert finish(web)[:2] == (0, "web-1 is back\nweb-2 is back\n")
    assert finish(other)[:2] == (0, "db-1 is back\n")
    order = ("web-1", "db-1", "web-2")
    assert log.read_text().splitlines() == [
        f"{host} {event}" for host in order for event in ("reboots", "serves")
    ]


TOOL = """
import signal
stops = {signal.SIGINT, signal.SIGTERM}
signal.pthread_sigmask(signal.SIG_BLOCK, stops)
print("applying", flush=True)
signal.sigwait(stops)
print("interrupted again" if signal.sigtimedwait(stops, 0.5) else "saved")
"""


def test_cancelled_tool_gets_one_signal_and_saves_its_state(start, work):
    write_program(work / "tofu", f"#!/bin/sh\nexec {shlex.join([sys.executable, '-c', TOOL])}")
    (command,) = blocks("Give a tool time to save its state")
    step = start_step(start, work, command)
    assert step.stdout.readline() == "applying\n"
    step.send_signal(signal.SIGINT)
    assert finish(step) == (0, "saved\n", "")


def test_one_script_under_run(start, work):
    write_program(work / "deploy-and-test.sh", "echo $TICKETING_KEY")
    assert finish(start(blocks(None)[0])) == (0, "staging\n", "")
