"""`ticketing run` and the examples of its pages, against a real node."""

import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
import tomllib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import tomli_w

from tests.support.cli_process import TIMEOUT_S, Ticketing, full_pipe, on_terminal
from tests.support.cluster import wait_status
from tests.support.runbook import code_blocks
from tests.support.threaded_server import ThreadedServer
from tests.support.waiting import until_async, until_sync
from ticketing.cli.locking import late_skip
from ticketing.protocol import frames
from ticketing.testing import TemporaryNode

pytestmark = pytest.mark.process
ROOT = Path(__file__).parents[3]
PAGES = (
    "guides/jobs/run-a-command.md",
    "guides/jobs/cron.md",
    "guides/jobs/missed-runs.md",
    "reference/run.md",
)
GUIDE = "".join((ROOT / "docs" / page).read_text() for page in PAGES)
BIN = str(Path(sys.executable).parent)


@pytest.fixture
def ticketing(standalone):
    return Ticketing(standalone.config)


def shell(script, environment):
    done = subprocess.run(
        ["/bin/sh", "-ec", script], env=environment, capture_output=True, text=True, timeout=TIMEOUT_S
    )
    return done.returncode, done.stdout, done.stderr


@pytest.mark.parametrize(
    "block",
    re.findall(r"```console\n(.*?)```", GUIDE, re.DOTALL),
    ids=["run", "acquire"],
)
def test_guide_example(ticketing, block):
    script = "\n".join(re.findall(r"(?m)^\$ (.*)", block))
    expected = re.sub(r"(?m)^\$ .*\n", "", block)
    assert shell(script, ticketing.environment | {"PATH": f"{BIN}:{os.defpath}"}) == (0, expected, "")


def cron_tick(name, home, folder):
    """Return a function that runs the guide's crontab for a job, which appends a line to `runs`."""
    job = folder / name
    job.write_text(f"#!/bin/sh\necho ran >> {folder}/runs\n")
    job.chmod(0o700)
    (crontab,) = (each for each in re.findall(r"(?s)```crontab\n(.*?)```", GUIDE) if f"run {name}" in each)
    for path, ours in {"/usr/local/bin": BIN, "/etc/ticketing": home, "/opt/jobs": folder}.items():
        crontab = crontab.replace(path, str(ours))
    *variables, entry = crontab.splitlines()
    # Like cron: /bin/sh, and no inherited environment.
    environment = dict(line.split("=") for line in variables)
    return lambda: shell(entry.split(maxsplit=5)[5], environment)


def test_guide_crontab_skips_a_job_only_while_it_runs(ticketing, standalone, tmp_path):
    tick = cron_tick("import", standalone.home, tmp_path)
    token = ticketing.ok("acquire", "import", "--lease", "4m").strip()
    assert tick() == (3, "", "")
    ticketing.ok("release", "import", token)
    assert [tick(), tick()] == [(0, "", "")] * 2
    assert (tmp_path / "runs").read_text() == "ran\nran\n"


def test_guide_crontab_runs_a_short_job_once_and_the_history_shows_it(ticketing, standalone, tmp_path):
    (check,) = re.findall(r"(?m)^ticketing (locks history .*)", GUIDE)
    assert not json.loads(ticketing.ok(*check.split(), "--json"))["events"]
    tick = cron_tick("backup", standalone.home, tmp_path)
    assert [tick(), tick()] == [(0, "", "")] * 2
    assert (tmp_path / "runs").read_text() == "ran\n"
    assert re.findall(r"(granted|released) +\d+ +backup ", ticketing.ok(*check.split())) == [
        "granted",
        "released",
    ]


def test_once_does_not_repeat_a_stopped_job(ticketing):
    words = ("run", "stopped", "--once", "4m", "--json", "--", "sh", "-c", "echo started; exec sleep 60")
    with ticketing.start(*words) as job:
        assert job.stdout.readline() == "started\n"
        job.terminate()
    assert job.returncode == 143
    assert json.loads(ticketing.ok(*words)) == {"key": "stopped", "ran": False}


@pytest.mark.parametrize(("repeated", "code"), [(True, 0), (False, 11)])
def test_a_release_whose_answer_was_lost_does_not_fail_the_job(request, repeated, code):
    node = ThreadedServer()
    request.addfinalizer(node.stop)
    answer = node.server.answer

    def free_first(frame):
        if frame.opcode == frames.RELEASE and node.locks.holder(frame.key):
            node.locks.free(frame.key)
            if repeated:
                frame.session.end()
                return
        answer(frame)

    node.server.answer = free_first
    assert Ticketing().run("run", "job", "--once", "4m", "--addr", node.address, "--", "true")[0] == code


@pytest.mark.parametrize("quiet", [[], ["--quiet"]], ids=["loud", "quiet"])
def test_once_warns_of_a_skip_at_the_end_of_the_hold(run_cli, standalone, monkeypatch, quiet):
    # The first call's marker is ending for the second, however slow this machine is.
    monkeypatch.setattr(late_skip, "_ENDING_S", 60)
    words = ("run", f"late{len(quiet)}", "--config", str(standalone.config), *quiet)
    Ticketing(standalone.config).ok(*words, "--once", "45s", "--", "true")
    code, out, err = run_cli(*words, "--once", "4m", "--", "false")
    assert (code, out) == (0, "")
    assert err == "" if quiet else "make --once shorter than the schedule's interval" in err


def test_once_fails_if_the_previous_run_holds_the_key(ticketing):
    token = ticketing.ok("acquire", "hung", "--lease", "4m")
    code, out, err = ticketing.run("run", "hung", "--once", "4m", "--quiet", "--", "echo", "ran")
    assert (code, out, "no host runs 'hung'" in err) == (3, "", True)
    assert ticketing.run("run", "hung", "--once", "4m", "--", "echo", "ran") == (0, "", "")  # another host
    assert token in ticketing.ok(*re.search("`ticketing (.*)`", err)[1].split())


@pytest.mark.parametrize(
    "words",
    ["--wait 1", "--hold-at-least 1", "--limit 2", "--shared", "b", "--fail-code 0", "--once 0", "--once 1h"],
)
def test_options_that_contradict_once_are_refused(run_cli, words):
    code, _, err = run_cli("run", "--once", "30s", "a", *words.split(), "--", "true")
    assert (code, "--once" in err) == (2, True)


async def test_a_halt_or_an_outage_does_not_look_like_a_skip(make_cluster, tmp_path):
    cluster = make_cluster(3)
    chronyc, leap = tmp_path / "chronyc", tmp_path / "leap"
    leap.write_text("Normal")
    chronyc.write_text(f'#!/bin/sh\necho "C0000201,192.0.2.1,2,0,0,0,0,0,0,0,0.001,0.001,64,$(cat {leap})"\n')
    chronyc.chmod(0o700)
    for node in cluster.nodes:
        settings = tomllib.loads(node.config.read_text()) | {"clock": {"chronyc": str(chronyc)}}
        node.config.write_text(tomli_w.dumps(settings))
    cluster.start()
    await cluster.wait_healthy(TIMEOUT_S)
    leap.write_text("Not synchronised")

    async def halted():
        return {(await wait_status(node))["clock"]["gate"] for node in cluster.nodes} == {"closed"}

    await until_async(halted, "the clock check fails", TIMEOUT_S)
    (host := tmp_path / "host").mkdir()  # without admin.toml
    client = Ticketing(shutil.copy(cluster.folder / "client.toml", host))
    for option in "--once=4", "--wait=3":
        code, out, err = client.run("run", "job", option, "--quiet", "--", "echo", "ran")
        assert (code, out, "clocks disagree" in err) == (4, "", True), err
    for node in cluster.nodes:
        node.kill()
    code, out, err = client.run("run", "job", "--once=1", "--quiet", "--", "echo", "ran")
    assert (code, out, "cannot reach" in err) == (7, "", True), err


def test_guide_crontab_and_timer_survive_an_outage(tmp_path):
    assert len(set(re.findall(r"ticketing run backup .*", GUIDE))) == 1
    with TemporaryNode() as node, ThreadPoolExecutor() as pool:
        node.stop()
        host, port = node.address.split(":")
        with socket.create_server((host, int(port))) as broken:
            broken.settimeout(TIMEOUT_S)
            tick = pool.submit(cron_tick("backup", node.config.parent, tmp_path))
            for _ in range(8):  # more attempts than `--wait 0` makes
                broken.accept()[0].close()
        node.start()
        assert tick.result()[0] == 0
    assert (tmp_path / "runs").read_text() == "ran\n"


def test_run_extends_a_given_lease_and_acquire_does_not(ticketing):
    run, acquire = (
        ticketing.start(name, name, "--lease", "4s", "--", "sleep", "4.5") for name in ("run", "acquire")
    )
    assert run.communicate(timeout=TIMEOUT_S) == ("", "")
    assert "--extend" in acquire.communicate(timeout=TIMEOUT_S)[1]
    assert (run.returncode, acquire.returncode) == (0, 11)


def test_acquire_extends_its_default_lease(run_cli, standalone, monkeypatch):
    monkeypatch.setattr("ticketing.cli.locking.acquire.LEASE_S", 4)
    assert run_cli("acquire", "default", "--config", str(standalone.config), "--", "sleep", "4.5") == (
        0,
        "",
        "",
    )


def test_minimum_hold_outlasts_a_short_job(ticketing):
    words = ("run", "kept", "--hold-at-least", "2m", "--wait", "2s", "--quiet", "--", "echo", "ran")
    assert [ticketing.run(*words), ticketing.run(*words)] == [(0, "ran\n", ""), (3, "", "")]
    assert 30 < json.loads(ticketing.ok("locks", "show", "kept", "--json"))["lock"]["lease_s"] <= 120


def test_hold_shorter_than_the_lease_ends_with_a_release(ticketing):
    started = time.monotonic()
    ticketing.ok("run", "short", "--hold-at-least", "1500ms", "--", "true")
    assert time.monotonic() - started >= 1.5
    ticketing.ok("acquire", "short", "--wait", "0")


def test_job_that_cannot_start_does_not_hold_the_lock(ticketing):
    assert ticketing.run("run", "typo", "--hold-at-least", "1m", "--", "no-such-command")[0] == 127
    assert "sh -c" in ticketing.run("run", "typo", "--", "echo hi | wc")[2]
    ticketing.ok("acquire", "typo", "--wait", "0")


def test_max_time_exits_124_and_releases(ticketing):
    assert ticketing.run("run", "slow", "--max-time", "200ms", "--", "sleep", "600")[0] == 124
    ticketing.ok("acquire", "slow", "--wait", "0")


@pytest.mark.parametrize(("words", "passed"), [("run", False), ("run --pass-token", True), ("acquire", True)])
def test_client_token_in_the_environment(ticketing, standalone, words, passed):
    token = standalone.cluster.client_token
    assert (token in ticketing.ok(*words.split(), "env", "--", "env", TICKETING_TOKEN=token)) is passed


def test_quiet_hides_only_a_held_lock(ticketing):
    ticketing.ok("acquire", "held")
    words = ("run", "held", "--wait", "0", "-q", "--fail-code", "0", "--json", "--", "echo", "ran")
    for variables, kind in (({}, "not_acquired"), ({"TICKETING_TOKEN": "wrong"}, "refused")):
        code, out, err = ticketing.run(*words, **variables)
        assert (code, json.loads(out)["error"]["code"], bool(err)) == (0, kind, kind == "refused")


def test_revoked_lock_stops_the_named_job(ticketing):
    script = "echo $TICKETING_FENCING_TOKEN; exec sleep 60"
    with ticketing.start(
        "run", "revoked", "--name", "nightly", "--lease", "3", "--", "sh", "-c", script
    ) as job:
        token = job.stdout.readline().strip()
        assert "nightly" in ticketing.run("acquire", "revoked", "--wait", "0")[2]
        ticketing.ok("locks", "revoke", "revoked", token, "--reason", "test", "--yes")
        assert job.wait(TIMEOUT_S) == 11
        assert "the lock is lost: sent SIGTERM" in job.stderr.read()


@pytest.mark.parametrize("options", [(), ("--extend", "--max-time", "1m")], ids=["plain", "kept"])
def test_acquire_takes_a_name(ticketing, options):
    token = ticketing.ok("acquire", "named", "--name", "nightly", *options)
    assert "named is held by nightly " in ticketing.run("acquire", "named", "--wait", "0")[2]
    ticketing.ok("release", "named", token)


def test_lock_commands_work_in_a_client_only_install(ticketing):
    # -S hides site-packages. The nested acquire fails and must skip the holder lookup.
    bare = f"{sys.executable} -S -m ticketing"
    script = f"{bare} run bare -- {bare} acquire bare --wait 0 --json"
    code, out, _ = shell(script, ticketing.environment | {"PYTHONPATH": str(ROOT)})
    assert (code, json.loads(out)["error"]["code"]) == (3, "not_acquired")


def test_key_set_is_held_extended_and_released_as_a_whole(ticketing):
    ticketing.ok("acquire", "taken")
    assert ticketing.run("run", "a", "taken", "--wait", "0", "--", "echo", "ran")[:2] == (3, "")
    script = "sleep 4.5; echo $TICKETING_KEYS; cat"
    words = ("run", "b", "a", "b", "--wait", "0", "--lease", "4", "--", "sh", "-c", script)
    with ticketing.start(*words, stdin=subprocess.PIPE) as job:
        assert job.stdout.readline() == "b a\n"
        assert [ticketing.run("acquire", key, "--wait", "0")[0] for key in "ab"] == [3, 3]
    assert job.returncode == 0
    assert [ticketing.run("acquire", key, "--wait", "0")[0] for key in "ab"] == [0, 0]


def test_semaphore_admits_its_limit_and_refuses_another_limit(ticketing):
    words = ("run", "pool", "--limit", "2", "--wait", "0", "--", "sh", "-c", "echo $TICKETING_SLOT; cat")
    with (
        ticketing.start(*words, stdin=subprocess.PIPE) as first,
        ticketing.start(*words, stdin=subprocess.PIPE) as second,
    ):
        slots = [job.stdout.readline().strip() for job in (first, second)]
        assert sorted(slots) == ["0", "1"]
        assert ticketing.run(*words)[:2] == (3, "")
        for limit in ([], ["--limit", "3"]):
            code, _, err = ticketing.run("run", "pool", *limit, "--", "true")
            assert (code, "--limit" in err) == (4, True)
        assert "take a permit with --limit 2" in ticketing.run("acquire", "pool")[2]
        second.communicate(timeout=TIMEOUT_S)
        assert ticketing.ok(*words) == slots[1]


@pytest.mark.parametrize(
    "line",
    [
        "run loop -- sh -c 'echo >> rounds; exec sleep 60'",
        "acquire loop -- sh -c 'trap \"exit 130\" INT; (echo >> rounds; exec sleep 60)'",
        "run loop -- timeout 200 sh -c 'echo >> rounds; exec sleep 200'",
        "run loop --hold-at-least 1h -- sh -c 'echo $PPID >> rounds'",
    ],
    ids=["job dies", "job exits 130", "job in another group", "during the hold"],
)
def test_ctrl_c_stops_a_shell_loop(ticketing, tmp_path, line):
    rounds = tmp_path / "rounds"
    rounds.touch()
    words = ["bash", "-c", f"for n in 1 2; do {BIN}/ticketing {line}; done"]
    with (
        (tmp_path / "log").open("w") as log,
        on_terminal(words, cwd=tmp_path, env=ticketing.environment, stderr=log) as (shell, keyboard),
    ):
        guard = until_sync(rounds.read_text).strip()
        until_sync(lambda: not guard or not Path("/proc", guard).exists())
        os.write(keyboard, b"\x03")
        assert shell.wait(TIMEOUT_S) == -signal.SIGINT
    assert rounds.read_text().count("\n") == 1
    if "--hold-at-least" in line:  # The key stays locked, and the warning says how to free it.
        (hint,) = re.findall("`ticketing (release .*)`", (tmp_path / "log").read_text())
        ticketing.ok(*hint.split())
    ticketing.ok("run", "loop", "--wait", "0", "--", "true")


def test_own_exit_code_130_is_not_an_interruption(ticketing):
    assert ticketing.run("run", "own", "--", "sh", "-c", "exit 130")[0] == 130


@pytest.mark.parametrize(
    ("first", "second", "refused"),
    [
        ("rw --shared", "rw --shared", "rw"),
        ("grow --limit 2", "grow --limit 3 --allow-other-limits", "grow --limit 3 --allow-other-limits"),
    ],
    ids=["readers", "mixed limits"],
)
def test_two_jobs_share_a_key_and_a_third_waits(ticketing, first, second, refused):
    job = ("--wait", "0", "--", "sh", "-c", "echo started; cat")
    with ticketing.start("run", *first.split(), *job, stdin=subprocess.PIPE) as one:
        assert one.stdout.readline() == "started\n"
        with ticketing.start("run", *second.split(), *job, stdin=subprocess.PIPE) as two:
            assert two.stdout.readline() == "started\n"
            assert ticketing.run("run", *refused.split(), *job)[:2] == (3, "")
    assert ticketing.ok("run", *refused.split(), *job) == "started"


@pytest.mark.parametrize(
    "words", ["a b --shared", "a --shared --limit 2", "a --allow-other-limits", "a --note \x07"]
)
def test_flags_that_do_not_fit_together_are_refused(run_cli, words):
    assert run_cli("run", *words.split(), "--", "true")[0] == 2


def test_a_weight_takes_all_its_permits_or_none(ticketing, tmp_path):
    page = "docs/reference/pools.md"
    (sample,), (output,) = (code_blocks(page, "Weights", kind) for kind in ("sh", "text"))
    assert shell(sample, ticketing.environment) == (0, output, "")

    pool = ("gpu", "--limit", "8", "--wait", "0")
    first = ticketing.ok("acquire", *pool, "--weight", "2", "--slots-file", str(tmp_path / "slots"))
    assert (tmp_path / "slots").read_text() == "0,1\n"
    second = json.loads(ticketing.ok("acquire", *pool, "--weight", "3", "--json"))
    assert (second["slot"], second["slots"], second["weight"]) == (2, [2, 3, 4], 3)
    for wait in ("0", "0.2"):
        code, _, error = ticketing.run("run", *pool, "--wait", wait, "--weight", "4", "--", "true")
        assert code == 3
        assert re.search(r"4 permits of gpu \(limit 8\) were not available.*5 of 8 permits are in use", error)
    ticketing.ok("release", "gpu", first)
    job = ("sh", "-c", "echo $TICKETING_SLOT $TICKETING_SLOTS")
    assert ticketing.ok("run", *pool, "--weight", "4", "--", *job) == "0 0,1,5,6"
    assert ticketing.ok("run", *pool, "--", *job) == "0 0"


def test_extend_restarts_the_lease_of_the_holder_only(ticketing):
    token = ticketing.ok("acquire", "longer")
    assert (
        json.loads(ticketing.ok("extend", "longer", token, "--lease", "4m", "--json"))["lease_seconds"] > 200
    )
    ticketing.ok("release", "longer", token)
    code, out, _ = ticketing.run("extend", "longer", token, "--json")
    assert (code, json.loads(out)["extended"]) == (10, False)


def test_waiting_command_names_the_holder_and_its_note_without_admin_access(ticketing, standalone, tmp_path):
    client = Ticketing(shutil.copy(standalone.config, tmp_path))
    words = ("run", "noted", "--name", "nightly", "--note", "until 4", "--", "sh", "-c", "echo; cat")
    screen, terminal = os.openpty()
    with client.start(*words, stdin=subprocess.PIPE) as holder, open(screen) as shown:  # noqa: PTH123
        holder.stdout.readline()
        code, _, err = client.run("acquire", "noted", "--wait", "0")
        assert (code, "noted is held by nightly" in err, '"until 4"' in err) == (3, True, True)
        with client.start("run", "spare", "noted", "--wait", "1m", "--", "true", stderr=terminal) as waiter:
            os.close(terminal)
            assert shown.readline().startswith("Waiting: noted is held by nightly")
            assert (
                "spare is reserved by a request that waits for noted"
                in client.run("acquire", "spare", "--wait", "0")[2]
            )
            holder.stdin.close()
        assert waiter.returncode == 0


def test_waiting_step_names_the_holder_in_a_pipeline_but_not_under_cron(ticketing):
    ticketing.ok("acquire", "logged", "--lease", "4m", "--note", "pipeline-41")
    cases = [
        ("true", "run -- true", True),
        ("true", "acquire --extend --max-time 1", True),
        ("true", "run --quiet -- true", False),
        ("true", "acquire", False),  # Scripts may read its token with `2>&1`.
        ("false", "run -- true", False),
        ("", "run -- true", False),
    ]

    def is_logged(case):
        name, *words = case[1].split()
        code, _, err = ticketing.run(name, "logged", "--wait", "4", *words, CI=case[0])
        assert code == 3
        return bool(re.match("Waiting: logged is held by .*pipeline-41", err))

    with ThreadPoolExecutor(len(cases)) as pool:
        assert list(pool.map(is_logged, cases)) == [logged for *_, logged in cases]


@pytest.mark.parametrize(
    "locale", [{}, {"LC_CTYPE": "POSIX"}, {"LC_CTYPE": "C.UTF-8"}, {"LANG": "C"}], ids=str
)
def test_job_gets_the_callers_locale(standalone, locale):
    environment = {"PATH": f"{BIN}:{os.defpath}", "TICKETING_CONFIG": str(standalone.config)} | locale
    script = "ticketing run locale -- sh -c 'echo ${LC_CTYPE-unset}'"
    assert shell(script, environment) == (0, locale.get("LC_CTYPE", "unset") + "\n", "")


def test_full_stderr_pipe_delays_neither_the_kill_nor_the_release(ticketing):
    reader, writer = full_pipe()
    options = ["--max-time", "0.5", "--grace", "0.2", "--lease", "200"]
    command = [
        f"{BIN}/ticketing",
        "run",
        "stalled",
        *options,
        "--",
        "sh",
        "-c",
        "trap '' TERM; exec sleep 100",
    ]
    with open(reader, "rb"), open(writer, "wb") as stalled:  # noqa: PTH123
        done = subprocess.run(command, env=ticketing.environment, stderr=stalled, timeout=TIMEOUT_S)
    assert done.returncode == 124
    assert shell(f"{BIN}/ticketing run stalled --wait 0 -- true", ticketing.environment) == (0, "", "")


def test_grace_may_outlast_the_lease_only_if_that_is_extended(ticketing):
    words = ("run", "patient", "--grace", "30m")
    assert ticketing.run(*words, "--", "true") == (0, "", "")
    code, _, err = ticketing.run(*words, "--no-extend", "--", "true")
    assert (code, "must be shorter than the lease" in err) == (2, True)
